//! The interface that a service author implements.

use std::error::Error;
use std::future::Future;

use unanimo_participant::{Bytes, ResourceManager};

use crate::Storage;

/// The service cannot be opened.
pub type OpenError = Box<dyn Error + Send + Sync>;

/// A service under test. The kit creates one with fresh data for every run, and reopens it after each crash.
///
/// Keep durable state in the `Service` value itself or in the [`Storage`]. Keep volatile state in the
/// [`Manager`](Self::Manager), which a crash drops.
pub trait Service: Send + Sync + 'static {
    /// The resource manager under test, which a crash drops.
    type Manager: ResourceManager;

    /// Opens the data, at the first start and after a crash. The kit's participant has a data folder, so a
    /// database adapter needs options from `ParticipantOptions::new`.
    ///
    /// # Errors
    ///
    /// The data cannot be opened. The kit retries the start, because a power cut may have caused the error.
    fn open(&self, storage: &Storage) -> impl Future<Output = Result<Self::Manager, OpenError>> + Send;

    /// The durable effects on the data as text: balances, stock, bookings. The text must omit holds, and
    /// equal effects must give the same text.
    fn effects(&self, manager: &Self::Manager) -> impl Future<Output = String> + Send;

    /// The operations for the tests.
    fn operations(&self) -> Operations;
}

/// The operations for the tests. Unless stated otherwise, all of them succeed with fresh data.
#[derive(Clone, Debug)]
pub struct Operations {
    /// Changes data, and can be committed.
    pub operation: Bytes,
    /// Can be committed, but not while `operation` is held, for example because both need the same seat.
    pub rival: Bytes,
    /// An operation that is always refused. None if the service has none.
    pub refused: Option<Bytes>,
    /// An operation that only reads. None if the service has none.
    pub read: Option<Bytes>,
}
