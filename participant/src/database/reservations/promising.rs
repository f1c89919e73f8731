//! Commits a batch of reservations with its promises, for a participant with a shared journal.
//!
//! The record of a promise has the result of `reserve`, and has to be written before the reservation commits.
//! So the SQL transaction of a batch stays open after its votes, until the participant has called
//! [`promise`] for every member. The last of these calls commits. If a member is aborted instead, or is late,
//! the batch is rolled back, and the participant runs the others again, alone.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::timeout;
use unanimo_core::{Reason, RequestHash};

use super::queue::Turn;
use super::{Member, ReservationStore, Setback};
use crate::shared_journal::Promise;
use crate::{Bytes, ResourceError, TransactionId};

/// How long a member waits for the others. They follow at once, unless a wrapper of the resource manager
/// delays them.
const PATIENCE: Duration = Duration::from_secs(1);

tokio::task_local! {
    static ONE_SHOT: OneShot;
}

/// What the participant knows when it prepares a one-shot transaction for a shared journal. It is task-local,
/// so that it passes through a service's wrappers of the resource manager. An interactive transaction has
/// none, and never shares a batch, because its promise waits for the application.
#[derive(Clone, Copy)]
pub struct OneShot {
    /// The hash that the promise will have.
    pub request: RequestHash,
    /// False for a retry.
    pub may_share: bool,
}

impl OneShot {
    /// Runs a call of `prepare`, after whose Yes the promise follows at once.
    pub fn scope<F: Future>(self, prepare: F) -> impl Future<Output = F::Output> {
        ONE_SHOT.scope(self, prepare)
    }

    pub(super) fn current() -> Option<Self> {
        ONE_SHOT.try_get().ok()
    }
}

/// The promise of a member.
pub struct NewPromise {
    /// The branch, as it has reserved.
    pub member: Member,
    /// The hash of its request.
    pub request: RequestHash,
    /// The encoded promise.
    pub record: Bytes,
}

/// None once the batch has ended. Locked while it ends.
type SharedBatch = Arc<tokio::sync::Mutex<Option<OpenBatch>>>;

/// The batches whose SQL transaction is open, by their members.
#[derive(Default)]
pub(super) struct OpenBatches(Mutex<HashMap<TransactionId, Seat>>);

struct Seat {
    member: Member,
    /// None for a batch of one.
    batch: Option<SharedBatch>,
    /// The turn of a batch of one.
    _turn: Option<Turn>,
}

struct OpenBatch {
    /// The member under which the adapter keeps the SQL transaction.
    first: TransactionId,
    size: usize,
    arrived: Vec<(NewPromise, oneshot::Sender<Result<Promise, ResourceError>>)>,
    _turn: Option<Turn>,
}

impl OpenBatches {
    fn seats(&self) -> MutexGuard<'_, HashMap<TransactionId, Seat>> {
        self.0.lock()
    }
}

/// Notes the members that have reserved in one SQL transaction. Without a shared journal it has committed.
pub(super) fn open<S: ReservationStore>(store: &S, members: Vec<Member>, mut turn: Option<Turn>) {
    if !store.shares_journal() {
        return;
    }
    let batch = (members.len() > 1).then(|| {
        Arc::new(tokio::sync::Mutex::new(Some(OpenBatch {
            first: members[0].transaction,
            size: members.len(),
            arrived: Vec::new(),
            _turn: turn.take(),
        })))
    });
    let mut seats = store.batches().open.seats();
    for member in members {
        let (batch, _turn) = (batch.clone(), turn.take());
        seats.insert(member.transaction, Seat { member, batch, _turn });
    }
}

/// Makes the promise of a branch that has reserved.
///
/// # Errors
///
/// The promise may exist.
pub async fn promise<S: ReservationStore>(
    store: &S,
    transaction: TransactionId,
    request: RequestHash,
    record: Bytes,
) -> Result<Promise, ResourceError> {
    let Some(seat) = store.batches().open.seats().remove(&transaction) else {
        let reason = Reason::busy("the branch has no open SQL transaction");
        return Ok(Promise::No { reason });
    };
    let own = NewPromise {
        member: seat.member,
        request,
        record,
    };
    let Some(shared) = seat.batch else {
        return Ok(match store.try_promise(&[own]).await? {
            Ok(mut witnesses) => Promise::Yes(witnesses.pop().ok_or_else(interrupted)?),
            Err(Setback::RolledBack(reason) | Setback::Ended(reason)) => Promise::No { reason },
            Err(Setback::Elsewhere) => Promise::Elsewhere,
        });
    };
    let (reply, mut replied) = oneshot::channel();
    let mut guard = shared.lock().await;
    let Some(batch) = guard.as_mut() else {
        return Ok(Promise::RolledBack);
    };
    batch.arrived.push((own, reply));
    if let Some(complete) = guard.take_if(|batch| batch.arrived.len() == batch.size) {
        Box::pin(commit(store, complete)).await;
    }
    drop(guard);
    let reply = match timeout(PATIENCE, &mut replied).await {
        Ok(reply) => reply,
        Err(_) => {
            Box::pin(roll_back(store, &shared)).await;
            replied.await
        }
    };
    reply.unwrap_or_else(|_| Err(interrupted()))
}

/// Takes a branch out of its open batch, before an abort. The adapter has to release the branch afterwards.
pub async fn withdraw<S: ReservationStore>(store: &S, transaction: TransactionId) {
    let seat = store.batches().open.seats().remove(&transaction);
    if let Some(shared) = seat.and_then(|seat| seat.batch) {
        roll_back(store, &shared).await;
    }
}

async fn commit<S: ReservationStore>(store: &S, mut batch: OpenBatch) {
    let first = batch.first;
    batch
        .arrived
        .sort_by_key(|(promise, _)| promise.member.transaction != first);
    let (promises, replies): (Vec<_>, Vec<_>) = std::mem::take(&mut batch.arrived).into_iter().unzip();
    let promised = store.try_promise(&promises).await;
    for (index, reply) in replies.into_iter().enumerate() {
        // The send fails only if the call was cancelled.
        let _ = reply.send(match &promised {
            Ok(Ok(witnesses)) => witnesses
                .get(index)
                .copied()
                .map(Promise::Yes)
                .ok_or_else(interrupted),
            Ok(Err(Setback::RolledBack(_) | Setback::Elsewhere)) => Ok(Promise::RolledBack),
            Ok(Err(Setback::Ended(reason))) => Ok(Promise::No {
                reason: reason.clone(),
            }),
            Err(error) => Err(ResourceError::unavailable(error.to_string())),
        });
    }
}

/// Rolls back a batch, unless it has ended.
async fn roll_back<S: ReservationStore>(store: &S, shared: &SharedBatch) {
    // Stays locked, so that no member runs again before the rollback.
    let mut guard = shared.lock().await;
    let Some(batch) = guard.take() else {
        return;
    };
    // After an error the connection is closed, and no commit was sent on it.
    let _ = store.release(batch.first).await;
    for (_, reply) in batch.arrived {
        let _ = reply.send(Ok(Promise::RolledBack));
    }
}

fn interrupted() -> ResourceError {
    ResourceError::unavailable(
        "the commit of a batch of reservations was interrupted; its outcome is unknown",
    )
}
