//! The batch of commits that the next `sync` of the resource manager makes durable.

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use unanimo_core::{Generation, TransactionId};

/// Number of commits that ends the linger.
const FULL_BATCH: usize = 256;

/// A commit that awaits a `sync`.
#[derive(Clone, Copy)]
pub(crate) struct PendingCommit {
    pub(crate) transaction: TransactionId,
    /// The generation of the shared journal before the commit. Unused with a data folder.
    pub(crate) generation: Generation,
}

/// Branches whose commit awaits the resource manager's `sync`.
pub(crate) struct PendingSync {
    commits: Mutex<Vec<PendingCommit>>,
    /// Batch size at which the linger ends.
    full_batch: usize,
    /// Notified by the first commit of a batch, and by the commit that fills it.
    batch_progress: Notify,
    syncing: tokio::sync::Mutex<()>,
}

impl PendingSync {
    /// The linger ends at half of `in_flight` at the latest, because pending commits occupy slots and could
    /// keep new branches out.
    pub(crate) fn new(in_flight: usize) -> Self {
        Self {
            commits: Mutex::default(),
            full_batch: FULL_BATCH.min(in_flight / 2).max(1),
            batch_progress: Notify::new(),
            syncing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn add(&self, commit: PendingCommit) {
        let mut commits = self.lock();
        commits.push(commit);
        let count = commits.len();
        drop(commits);
        if count == 1 || count == self.full_batch {
            self.batch_progress.notify_one();
        }
    }

    pub(crate) fn take(&self) -> Vec<PendingCommit> {
        std::mem::take(&mut *self.lock())
    }

    /// Resolves when a commit is pending.
    pub(crate) async fn begin_batch(&self) {
        self.wait_for_count(1).await;
    }

    /// Resolves when the pending commits fill a batch.
    pub(crate) async fn fill_batch(&self) {
        self.wait_for_count(self.full_batch).await;
    }

    /// Takes the lock that serializes calls of `sync`. The caller holds it until it has stepped the state
    /// machines of the synced branches.
    pub(crate) async fn begin_sync(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.syncing.lock().await
    }

    async fn wait_for_count(&self, count: usize) {
        while self.lock().len() < count {
            self.batch_progress.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<PendingCommit>> {
        self.commits.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn a_full_batch_ends_the_linger() {
        let pending = PendingSync::new(1000);
        let (mut first, mut full_batch) = (Box::pin(pending.begin_batch()), Box::pin(pending.fill_batch()));
        assert!(first.as_mut().now_or_never().is_none());
        for number in 1..=FULL_BATCH {
            if number == 2 {
                assert!(first.as_mut().now_or_never().is_some());
                // From here on only the notification of a full batch wakes the future.
                assert!(full_batch.as_mut().now_or_never().is_none());
            }
            pending.add(PendingCommit {
                transaction: TransactionId::new(Timestamp::from_unix_ms(1), number as u128),
                generation: Generation::default(),
            });
        }
        assert!(full_batch.now_or_never().is_some());
        assert_eq!(pending.take().len(), FULL_BATCH);
    }

    #[test]
    fn a_batch_is_at_most_half_of_the_branches_in_flight() {
        let batches = [1, 10, 10_000].map(|in_flight| PendingSync::new(in_flight).full_batch);
        assert_eq!(batches, [1, 5, FULL_BATCH]);
    }
}
