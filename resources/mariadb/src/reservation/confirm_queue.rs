//! Forms the batches of a group commit of confirms. The first call of a batch is its leader: it lingers, and
//! then runs the whole batch.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use unanimo_participant::TransactionId;

/// Maximum confirms in a batch. They run in sequence, and keep their row locks until the common commit.
pub(super) const MAX_BATCH: usize = 16;

/// The outcome of one confirm in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchOutcome {
    Committed,
    /// The confirm was left out or rolled back, or the reply to the commit was lost. Only the reservation's
    /// row shows the outcome.
    Unknown,
    /// The service has ended the batch's SQL transaction, so the confirm may have taken effect without its
    /// mark.
    Ended,
}

/// A confirm in a batch. Dropping it reports [`BatchOutcome::Unknown`].
pub(super) struct QueuedConfirm {
    pub(super) transaction: TransactionId,
    outcome: oneshot::Sender<BatchOutcome>,
}

impl QueuedConfirm {
    pub(super) fn report(self, outcome: BatchOutcome) {
        // The send fails only if the call was cancelled.
        let _ = self.outcome.send(outcome);
    }
}

#[derive(Default)]
pub(super) struct ConfirmQueue(Mutex<Option<OpenBatch>>);

/// The batch that accepts confirms. Dropping it ends the linger.
struct OpenBatch {
    followers: mpsc::Sender<QueuedConfirm>,
    _open: oneshot::Sender<()>,
}

/// The leader of a batch. Owns the batch's confirms, so that cancelling the leader releases the followers.
struct BatchLeader {
    own: QueuedConfirm,
    followers: mpsc::Receiver<QueuedConfirm>,
    closed: oneshot::Receiver<()>,
}

impl ConfirmQueue {
    /// Adds a confirm to a batch, and calls `run` if the confirm leads a batch of several. Cancel-safe.
    pub(super) async fn join<F: Future<Output = ()>>(
        &self,
        transaction: TransactionId,
        linger: Duration,
        run: impl FnOnce(Vec<QueuedConfirm>) -> F,
    ) -> BatchOutcome {
        let (outcome, reported) = oneshot::channel();
        if let Some(leader) = self.push(QueuedConfirm { transaction, outcome }) {
            let batch = leader.collect(linger).await;
            if batch.len() > 1 {
                run(batch).await;
            }
        }
        reported.await.unwrap_or(BatchOutcome::Unknown)
    }

    fn push(&self, mut own: QueuedConfirm) -> Option<BatchLeader> {
        let mut open = self.open_batch();
        if let Some(batch) = &*open {
            let Err(closed) = batch.followers.try_send(own) else {
                open.take_if(|batch| batch.followers.capacity() == 0);
                return None;
            };
            own = closed.into_inner();
        }
        let ((sender, followers), (_open, closed)) = (mpsc::channel(MAX_BATCH - 1), oneshot::channel());
        *open = Some(OpenBatch {
            followers: sender,
            _open,
        });
        Some(BatchLeader {
            own,
            followers,
            closed,
        })
    }

    fn open_batch(&self) -> MutexGuard<'_, Option<OpenBatch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BatchLeader {
    async fn collect(mut self, linger: Duration) -> Vec<QueuedConfirm> {
        let _ = timeout(linger, self.closed).await;
        self.followers.close();
        let mut batch = vec![self.own];
        while let Some(follower) = self.followers.recv().await {
            batch.push(follower);
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join, join_all};
    use tokio::time::Instant;
    use unanimo_core::Timestamp;

    use super::BatchOutcome::{Committed, Unknown};
    use super::*;

    const LINGER: Duration = Duration::from_millis(10);

    fn transaction(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    /// The outcome of a confirm, and its wait in milliseconds.
    async fn confirm(queue: &ConfirmQueue, number: u128) -> (BatchOutcome, u128) {
        let run = async |batch: Vec<QueuedConfirm>| batch.into_iter().for_each(|one| one.report(Committed));
        let begun = Instant::now();
        (
            queue.join(transaction(number), LINGER, run).await,
            begun.elapsed().as_millis(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_runs_when_it_is_full_or_has_lingered() {
        let queue = ConfirmQueue::default();
        let full = join_all((0..16).map(|number| confirm(&queue, number))).await;
        assert_eq!(full, [(Committed, 0); 16]);
        let partial = join_all((16..18).map(|number| confirm(&queue, number))).await;
        assert_eq!(partial, [(Committed, 10); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_confirm_is_not_batched() {
        let queue = ConfirmQueue::default();
        assert_eq!(confirm(&queue, 1).await, (Unknown, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_leader_releases_its_followers() {
        let queue = ConfirmQueue::default();
        let leader = async { timeout(LINGER / 2, confirm(&queue, 1)).await };
        assert_eq!(join(leader, confirm(&queue, 2)).await.1, (Unknown, 5));
        assert_eq!(
            join(confirm(&queue, 3), confirm(&queue, 4)).await.1,
            (Committed, 10)
        );
    }
}
