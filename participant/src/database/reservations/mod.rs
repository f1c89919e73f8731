//! Reservations and holds, on any database.
//!
//! A *reservation* is a promise by an ordinary commit: the service's `reserve` runs with the insert of a row,
//! and its `confirm` or `cancel` with the end of that row. A *hold* is a reservation for a customer before
//! there is a transaction, such as the goods in a cart. It is a row with its operation, so any process can
//! release it. A transaction that takes over a hold stores its id in that row, and
//! [`Hold`](unanimo_core::Hold) determines when it may end.
//!
//! This module has the order of the steps. [`steps`] runs them within one SQL transaction, and the functions
//! here combine such transactions: after a refusal they release expired holds, and try again. An adapter
//! supplies its database's SQL through [`Steps`], and begins and ends the SQL transactions in its
//! [`ReservationStore`].

pub mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use unanimo_core::{Hold, HoldId, Reason, Vote, holds_of};

use super::{BoxError, HoldExpiry, HoldSearch};
use crate::{Bytes, Preparation, ResourceError, TransactionId, refusal_reason};
pub use steps::Steps;

/// How long a customer's call waits for a connection.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A service with reservations, on its database. Each `try_…` method is one SQL transaction around a function
/// of [`steps`].
pub trait ReservationStore: Clone + Send + Sync + 'static {
    /// The service's operation.
    type Operation: Send + Sync;

    /// Parses the service's operation.
    ///
    /// # Errors
    ///
    /// This version of the service cannot read it.
    fn read(operation: &[u8]) -> Result<Self::Operation, BoxError>;

    /// The expiry of this process's holds.
    fn hold_expiry(&self) -> &HoldExpiry;

    /// Runs [`steps::reserve`], and stores the reservation after a Yes.
    fn try_reserve(
        &self,
        transaction: TransactionId,
        bytes: &Bytes,
        request: &Request<Self::Operation>,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send;

    /// Runs [`steps::take_hold`].
    fn try_hold(
        &self,
        hold: &NewHold<'_>,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<Vote, ResourceError>> + Send;

    /// Runs [`steps::release_hold`].
    fn try_release(
        &self,
        hold: &HoldId,
        cause: ReleaseCause,
    ) -> impl Future<Output = Result<bool, ResourceError>> + Send;

    /// The oldest expired holds that no transaction has promised.
    fn list_overdue(&self, limit: usize) -> impl Future<Output = Result<Vec<HoldId>, ResourceError>> + Send;
}

/// What an operation asks for.
pub enum Request<O> {
    /// A new reservation.
    Operation(O),
    /// Takes over holds of a customer.
    Holds(BTreeSet<HoldId>),
    /// It cannot be parsed. With a shared journal its No still needs the branch's lock, because a later
    /// version of the service may have promised the branch.
    Malformed(BoxError),
}

impl<O> Request<O> {
    fn parse<S: ReservationStore<Operation = O>>(bytes: &[u8]) -> Self {
        let parsed = match holds_of(bytes) {
            Some(holds) => holds.map(Self::Holds).map_err(BoxError::from),
            None => S::read(bytes).map(Self::Operation),
        };
        parsed.unwrap_or_else(Self::Malformed)
    }
}

/// A hold that a customer asks for.
pub struct NewHold<'a> {
    /// The name that the service has chosen.
    pub id: &'a HoldId,
    /// The operation, as it is stored.
    pub operation: &'a [u8],
    /// Its minimum duration.
    pub time: Duration,
}

/// Why a hold is released.
#[derive(Clone, Copy)]
pub enum ReleaseCause {
    /// The service has asked for it.
    Request,
    /// Its time has passed.
    Expiry,
}

impl ReleaseCause {
    fn may_end(self, hold: Hold) -> bool {
        match self {
            Self::Request => hold.may_be_released(),
            Self::Expiry => hold.has_expired(),
        }
    }
}

/// Reserves for a transaction.
///
/// # Errors
///
/// The reservation may exist, or its SQL transaction may still be open.
pub async fn prepare<S: ReservationStore>(
    store: &S,
    transaction: TransactionId,
    bytes: Bytes,
) -> Result<Preparation, ResourceError> {
    let request = Request::parse::<S>(&bytes);
    let vote = store.try_reserve(transaction, &bytes, &request).await?;
    // Expired holds can be the reason only if the operation needs new resources.
    let (Preparation::NoWith(reason), Request::Operation(_)) = (&vote, &request) else {
        return Ok(vote);
    };
    let Some(search) = make_room(store, reason).await else {
        return Ok(vote);
    };
    Ok(match store.try_reserve(transaction, &bytes, &request).await? {
        Preparation::NoWith(reason) => search.refusal(reason).into(),
        reserved => reserved,
    })
}

/// Takes or renews a hold.
///
/// # Errors
///
/// It is unknown whether the hold exists.
pub async fn hold<S: ReservationStore>(
    store: &S,
    id: &HoldId,
    bytes: Bytes,
    time: Duration,
) -> Result<Vote, ResourceError> {
    let operation = match S::read(&bytes) {
        Ok(operation) => operation,
        Err(error) => return Ok(refusal_reason(&*error).into()),
    };
    let hold = NewHold {
        id,
        operation: &bytes,
        time,
    };
    let vote = admit_and_hold(store, &hold, &operation).await?;
    let Vote::No { reason } = &vote else {
        return Ok(vote);
    };
    let Some(search) = make_room(store, reason).await else {
        return Ok(vote);
    };
    Ok(match admit_and_hold(store, &hold, &operation).await? {
        Vote::No { reason } => search.refusal(reason).into(),
        held => held,
    })
}

async fn admit_and_hold<S: ReservationStore>(
    store: &S,
    hold: &NewHold<'_>,
    operation: &S::Operation,
) -> Result<Vote, ResourceError> {
    let _permit = store.hold_expiry().admit_customer(ADMISSION_TIMEOUT).await?;
    store.try_hold(hold, operation).await
}

/// Releases a hold at the service's request. False if a transaction has promised it.
///
/// # Errors
///
/// The hold may still exist.
pub async fn release<S: ReservationStore>(store: &S, hold: &HoldId) -> Result<bool, ResourceError> {
    let _permit = store.hold_expiry().admit_customer(ADMISSION_TIMEOUT).await?;
    store.try_release(hold, ReleaseCause::Request).await
}

/// Releases all expired holds.
///
/// # Errors
///
/// The holds cannot be listed.
pub async fn release_expired<S: ReservationStore>(store: S) -> Result<HoldSearch, ResourceError> {
    let release = |hold: HoldId| {
        let store = store.clone();
        async move { store.try_release(&hold, ReleaseCause::Expiry).await }
    };
    store
        .hold_expiry()
        .search(|limit| store.list_overdue(limit), release)
        .await
}

/// Releases expired holds if they may have caused a refusal with this reason. None if the refusal stands.
async fn make_room<S: ReservationStore>(store: &S, reason: &Reason) -> Option<HoldSearch> {
    store
        .hold_expiry()
        .make_room(reason, release_expired(store.clone()))
        .await
}
