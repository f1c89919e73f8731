//! The interface to the database with the outbox.

use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use unanimo_sql::BoxError;

use crate::relay::queues::{OutboxRow, Refusal};

/// The error that makes a relay disconnect from a demoted primary.
pub(crate) const READ_ONLY: &str = "the server has become read-only, as after a switchover";

/// The address of an outbox.
pub(crate) trait OutboxDatabase: Send + Sync + 'static {
    type Store: Store;

    /// Connects, and waits until no other relay is active. While it waits, it sets `answered_at` after each
    /// answer.
    fn open(
        &self,
        answered_at: &watch::Sender<Instant>,
    ) -> impl Future<Output = Result<Self::Store, BoxError>> + Send;
}

/// The outbox, owned by one relay. After an error it is opened again.
pub(crate) trait Store: Send {
    /// Reads messages whose commits are durable. Successive reads return the messages of a key in the order
    /// of their commits, and each message once, until [`rewind`](Self::rewind). Messages of the topics
    /// `except` and of stopped keys are left out.
    fn read(
        &mut self,
        except: &[String],
        limit: usize,
    ) -> impl Future<Output = Result<Page, BoxError>> + Send;

    /// The polling interval while [`committed`](Self::committed) reports new messages without delay;
    /// otherwise `None`.
    fn log_pause(&self) -> Option<Duration> {
        None
    }

    /// Waits until there may be unread messages.
    fn committed(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Starts again at the first message.
    fn rewind(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Deletes confirmed messages.
    fn delete(&mut self, positions: &[i64]) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Stores these refusals, which stops their keys.
    fn stop(&mut self, refusals: &[Refusal]) -> impl Future<Output = Result<(), BoxError>> + Send;

    fn count_stopped(&mut self) -> impl Future<Output = Result<u64, BoxError>> + Send;
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) rows: Vec<OutboxRow>,
    /// Whether there may be more to read.
    pub(crate) has_more: bool,
}
