//! Committed transactions that the resource manager may forget.
//!
//! A transaction may be forgotten only once the cluster knows a journal position past its Committed record.
//! Until then the cluster would accept an older copy of the journal that has only the Prepared record, and
//! the commit would be repeated.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use unanimo_core::TransactionId;

/// Maximum number of transactions in one call.
const MAX_BATCH: usize = 1024;

/// Maximum length of the queue: 16 MiB. Transactions that do not fit are not queued; the resource manager
/// forgets them after its next start.
const MAX_QUEUED: usize = 1024 * MAX_BATCH;

#[derive(Default)]
pub(crate) struct EndedTransactions {
    queue: Mutex<Queue>,
    /// Notified when the cluster has confirmed more transactions.
    confirmed: Notify,
}

#[derive(Default)]
struct Queue {
    transactions: VecDeque<TransactionId>,
    /// Length of the prefix whose Committed records the cluster has confirmed.
    confirmed: usize,
    /// The total number of dequeued transactions.
    taken: usize,
}

/// A position in the queue.
#[derive(Clone, Copy)]
pub(crate) struct QueuePosition(usize);

impl EndedTransactions {
    /// Adds transactions whose Committed record is durable.
    pub(crate) fn add(&self, transactions: &[TransactionId]) {
        let mut queue = self.lock();
        let free = MAX_QUEUED - queue.transactions.len();
        queue.transactions.extend(transactions.iter().take(free));
    }

    /// The present end of the queue.
    pub(crate) fn end(&self) -> QueuePosition {
        let queue = self.lock();
        QueuePosition(queue.taken + queue.transactions.len())
    }

    /// Notes that the transactions up to this position are confirmed, which means that the cluster refuses
    /// any copy of the journal that lacks one of their Committed records.
    pub(crate) fn confirm(&self, up_to: QueuePosition) {
        let mut queue = self.lock();
        queue.confirmed = queue.confirmed.max(up_to.0.saturating_sub(queue.taken));
        drop(queue);
        self.confirmed.notify_one();
    }

    /// Resolves with the next batch. Cancel-safe.
    pub(crate) async fn next(&self) -> Vec<TransactionId> {
        loop {
            let batch = self.take();
            if !batch.is_empty() {
                return batch;
            }
            self.confirmed.notified().await;
        }
    }

    fn take(&self) -> Vec<TransactionId> {
        let mut queue = self.lock();
        let count = queue.confirmed.min(MAX_BATCH);
        queue.confirmed -= count;
        queue.taken += count;
        queue.transactions.drain(..count).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn batches_and_the_queue_are_bounded() {
        let ended = EndedTransactions::default();
        assert!(ended.next().now_or_never().is_none());
        let id = |number| TransactionId::new(Timestamp::from_unix_ms(1), number as u128);
        let many: Vec<TransactionId> = (0..=MAX_QUEUED).map(id).collect();
        ended.add(&many);
        assert!(ended.next().now_or_never().is_none(), "not confirmed");
        ended.confirm(ended.end());
        let mut left = MAX_QUEUED;
        while let Some(batch) = ended.next().now_or_never() {
            assert_eq!(batch.len(), MAX_BATCH);
            left -= batch.len();
        }
        assert_eq!(left, 0);
        ended.add(&many[..2]);
        let confirmed = ended.end();
        ended.add(&many[2..3]);
        ended.confirm(confirmed);
        assert_eq!(ended.next().now_or_never(), Some(many[..2].to_vec()));
        assert!(ended.next().now_or_never().is_none());
    }
}
