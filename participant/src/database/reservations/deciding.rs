//! Runs `confirm` or `cancel` for a batch.
//!
//! Only plain cases share an SQL transaction: an undecided reservation with an operation that the service can
//! read. The others run alone, and so does every member of a batch that has failed, until it succeeds.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};

use super::ReservationStore;
use super::queue::{BatchQueue, Role, Waiter};
use super::steps::End;
use crate::{ResourceError, TransactionId};

/// Whether the reservation exists. None if the decision has to run alone.
type Reply = Option<Result<bool, ResourceError>>;

/// The result of an SQL transaction for decisions.
pub enum Decided {
    /// The decision of every member is applied, and durable.
    Applied,
    /// The only member has no reservation.
    Missing,
    /// Nothing is applied, because these members have to run alone.
    Without(HashSet<TransactionId>),
}

#[derive(Default)]
pub(super) struct Decisions {
    confirms: BatchQueue<TransactionId, Reply>,
    cancels: BatchQueue<TransactionId, Reply>,
    /// The decisions whose last attempt has not succeeded. Each retry would fail another batch.
    suspects: Mutex<HashSet<TransactionId>>,
}

impl Decisions {
    fn suspects(&self) -> MutexGuard<'_, HashSet<TransactionId>> {
        self.suspects.lock()
    }
}

/// Applies a decision. Idempotent. Returns false if there is no reservation.
///
/// # Errors
///
/// The decision may not be applied.
pub async fn decide<S: ReservationStore>(
    store: &S,
    transaction: TransactionId,
    end: End,
) -> Result<bool, ResourceError> {
    if !store.service().takes_batches() {
        return decide_alone(store, transaction, end).await;
    }
    let decisions = &store.batches().decisions;
    // Inserted in advance, so that it stays after a panic.
    let is_first_attempt = decisions.suspects().insert(transaction);
    let shared = match is_first_attempt {
        true => join(store, transaction, end).await,
        false => None,
    };
    let decided = match shared {
        Some(decided) => decided,
        None => decide_alone(store, transaction, end).await,
    };
    if !matches!(decided, Err(ResourceError::Unavailable { .. })) {
        decisions.suspects().remove(&transaction);
    }
    decided
}

async fn decide_alone<S: ReservationStore>(
    store: &S,
    transaction: TransactionId,
    end: End,
) -> Result<bool, ResourceError> {
    // Boxed to keep the future of each member of a batch small.
    let decided = Box::pin(store.try_decide(&[transaction], end)).await?;
    Ok(matches!(decided, Decided::Applied))
}

async fn join<S: ReservationStore>(store: &S, transaction: TransactionId, end: End) -> Reply {
    let decisions = &store.batches().decisions;
    let queue = match end {
        End::Confirm => &decisions.confirms,
        End::Cancel => &decisions.cancels,
    };
    match queue.join(transaction, 0).await {
        Role::Follower(reply) => reply.flatten(),
        Role::Leader(batch, turn, reply) => {
            Box::pin(lead(store, batch, end)).await;
            drop(turn);
            reply.await.ok().flatten()
        }
    }
}

/// Runs a batch. A call that gets no reply runs alone.
async fn lead<S: ReservationStore>(store: &S, mut batch: Vec<Waiter<TransactionId, Reply>>, end: End) {
    // All processes lock the rows of reservations in this order.
    batch.sort_by_key(|waiter| waiter.item);
    while !batch.is_empty() {
        let transactions: Vec<TransactionId> = batch.iter().map(|waiter| waiter.item).collect();
        // The participant would attribute a panic to the leader's transaction.
        let attempt = AssertUnwindSafe(store.try_decide(&transactions, end));
        let decided = match attempt.catch_unwind().await {
            Ok(Ok(Decided::Without(alone))) => {
                batch.retain(|waiter| !alone.contains(&waiter.item));
                continue;
            }
            Ok(decided) => decided.map(|decided| matches!(decided, Decided::Applied)),
            Err(_) => return,
        };
        if batch.len() == 1 {
            let _ = batch.remove(0).reply.send(Some(decided));
            return;
        }
        if let Err(error) = &decided {
            tracing::debug!(size = batch.len(), %error, "batch of decisions failed");
        }
        for waiter in batch {
            // The send fails only if the call was cancelled.
            let _ = waiter.reply.send(match &decided {
                Ok(exists) => Some(Ok(*exists)),
                Err(ResourceError::Unavailable { .. }) => None,
                // The service has ended its SQL transaction, so a retry could repeat effects.
                Err(ResourceError::Failed { source }) => {
                    Some(Err(ResourceError::promise_lost(source.to_string())))
                }
            });
        }
        return;
    }
}
