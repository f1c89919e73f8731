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
//!
//! Each SQL transaction serves a *batch* of branches. A service that takes one operation at a time has
//! batches of one, and so have holds, and branches whose larger batch has failed.

mod deciding;
pub mod escrow;
mod promising;
mod queue;
mod reserving;
mod service;
pub mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use unanimo_core::table::Witness;
use unanimo_core::{Hold, HoldId, Reason, Vote, holds_of};

use super::{BoxError, HoldExpiry, HoldSearch};
use crate::{Bytes, Preparation, ResourceError, TransactionId, refusal_reason};
pub use deciding::{Decided, decide};
pub use promising::{NewPromise, OneShot, promise, withdraw};
pub use service::{BatchEntry, BatchReservation, Member, Methods, Service};
use steps::End;
pub use steps::Steps;

/// How long a customer's call waits for a connection.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

/// A service with reservations, on its database. Each `try_…` method is one SQL transaction around a function
/// of [`steps`].
pub trait ReservationStore: Clone + Send + Sync + 'static {
    /// The connection that the service's methods get.
    type Connection;

    /// The redo of a reservation.
    fn redo() -> Bytes;

    /// The service's methods, or its escrow.
    fn service(&self) -> &Service<Self::Connection>;

    /// The batches of this process.
    fn batches(&self) -> &Batches;

    /// Whether the participant has no data folder.
    fn shares_journal(&self) -> bool;

    /// The expiry of this process's holds.
    fn hold_expiry(&self) -> &HoldExpiry;

    /// Runs [`steps::reserve`], and returns a vote for each member. Rolls back unless the votes [may
    /// commit](Service::may_commit). Otherwise commits the reservations of the members with a Yes, or with a
    /// shared journal keeps the SQL transaction open, as the work of the first of them.
    fn try_reserve(
        &self,
        batch: &[Member],
        request: &Request,
    ) -> impl Future<Output = Result<Result<Vec<Vote>, Setback>, ResourceError>> + Send;

    /// Returns a No or ReadOnly, unless another process may have promised the transaction.
    fn check_refusal(
        &self,
        transaction: TransactionId,
        refusal: Preparation,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send;

    /// Records the promises, and commits the open SQL transaction of the first one. Returns their positions.
    fn try_promise(
        &self,
        batch: &[NewPromise],
    ) -> impl Future<Output = Result<Result<Vec<Witness>, Setback>, ResourceError>> + Send;

    /// Undoes what [`try_reserve`](Self::try_reserve) has left of a branch that the participant has not
    /// promised.
    fn release(&self, transaction: TransactionId) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Locks the reservations in this order, and runs [`steps::apply`].
    fn try_decide(
        &self,
        batch: &[TransactionId],
        end: End,
    ) -> impl Future<Output = Result<Decided, ResourceError>> + Send;

    /// Runs [`steps::take_hold`].
    fn try_hold(&self, hold: &NewHold<'_>) -> impl Future<Output = Result<Vote, ResourceError>> + Send;

    /// Runs [`steps::release_hold`].
    fn try_release(
        &self,
        hold: &HoldId,
        cause: ReleaseCause,
    ) -> impl Future<Output = Result<bool, ResourceError>> + Send;

    /// The oldest expired holds that no transaction has promised.
    fn list_overdue(&self, limit: usize) -> impl Future<Output = Result<Vec<HoldId>, ResourceError>> + Send;
}

/// The calls of one process that wait for a batch, or are part of one.
#[derive(Default)]
pub struct Batches {
    reserves: queue::BatchQueue<Member, reserving::Reply>,
    open: promising::OpenBatches,
    decisions: deciding::Decisions,
}

/// Why a batch has neither votes nor promises. Its SQL transaction has ended.
pub enum Setback {
    /// It is rolled back. In a batch of one, this is the reason for the No.
    RolledBack(Reason),
    /// The service has ended the SQL transaction, and may have committed changes.
    Ended(Reason),
    /// Another process works on a member, or has promised it.
    Elsewhere,
}

/// How long a service's method may take for a batch of this size, out of the time that is `left`. If a member
/// hangs, the others need the rest to run alone.
pub fn method_timeout(size: usize, left: Duration) -> Duration {
    if size > 1 { left / 4 } else { left }
}

/// What an operation asks for.
pub enum Request {
    /// A new reservation.
    Operation,
    /// Takes over holds of a customer.
    Holds(BTreeSet<HoldId>),
    /// It cannot be parsed. With a shared journal its No still needs the branch's lock, because a later
    /// version of the service may have promised the branch.
    Malformed(BoxError),
}

impl Request {
    fn parse<C>(service: &Service<C>, bytes: &[u8]) -> Self {
        let parsed = match holds_of(bytes) {
            Some(holds) => holds.map(Self::Holds).map_err(BoxError::from),
            None => service.check(bytes).map(|()| Self::Operation),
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
    let request = Request::parse(store.service(), &bytes);
    if let (Request::Malformed(error), false) = (&request, store.shares_journal()) {
        return Ok(refusal_reason(&**error).into());
    }
    let one_shot = OneShot::current();
    let may_share = one_shot.map_or(!store.shares_journal(), |one_shot| one_shot.may_share);
    let member = Member {
        transaction,
        operation: bytes,
        request: one_shot.map(|one_shot| one_shot.request),
    };
    let vote = reserving::reserve(store, &member, &request, may_share).await?;
    // Expired holds can be the reason only if the operation needs new resources.
    let (Preparation::NoWith(reason), Request::Operation) = (&vote, &request) else {
        return Ok(vote);
    };
    let Some(search) = make_room(store, reason).await else {
        return Ok(vote);
    };
    Ok(match reserving::reserve(store, &member, &request, false).await? {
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
    if let Err(error) = store.service().check(&bytes) {
        return Ok(refusal_reason(&*error).into());
    }
    let hold = NewHold {
        id,
        operation: &bytes,
        time,
    };
    let vote = admit_and_hold(store, &hold).await?;
    let Vote::No { reason } = &vote else {
        return Ok(vote);
    };
    let Some(search) = make_room(store, reason).await else {
        return Ok(vote);
    };
    Ok(match admit_and_hold(store, &hold).await? {
        Vote::No { reason } => search.refusal(reason).into(),
        held => held,
    })
}

async fn admit_and_hold<S: ReservationStore>(store: &S, hold: &NewHold<'_>) -> Result<Vote, ResourceError> {
    let _permit = store.hold_expiry().admit_customer(ADMISSION_TIMEOUT).await?;
    store.try_hold(hold).await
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
