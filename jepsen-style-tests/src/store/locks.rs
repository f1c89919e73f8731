//! The lock table of a store, for strict two-phase locking.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use unanimo_core::TransactionId;

/// Read and write locks on cells, each with a FIFO queue so that transactions with many cells do not starve.
/// After a restart a cell may have two writers: see [`hold`](Self::hold).
#[derive(Debug, Default)]
pub(super) struct Locks {
    cells: BTreeMap<String, Lock>,
}

#[derive(Debug, Default)]
struct Lock {
    readers: BTreeSet<TransactionId>,
    writers: BTreeSet<TransactionId>,
    waiting: VecDeque<(TransactionId, LockMode)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockMode {
    Read,
    Write,
}

impl Locks {
    /// Acquires a lock, or joins its queue.
    pub(super) fn take_or_wait(&mut self, transaction: TransactionId, cell: &str, mode: LockMode) -> bool {
        let lock = self.cells.entry(cell.to_owned()).or_default();
        if !lock.is_free(transaction, mode) {
            if !lock.waiting.iter().any(|(waiter, _)| *waiter == transaction) {
                lock.waiting.push_back((transaction, mode));
            }
            return false;
        }
        lock.waiting.retain(|(waiter, _)| *waiter != transaction);
        lock.hold(transaction, mode);
        true
    }

    /// Restores a lock that a transaction held before a restart, even if it conflicts with another. A
    /// conflict arises if the previous holder's abort was applied but not yet journaled, so that both are
    /// restored.
    pub(super) fn hold(&mut self, transaction: TransactionId, cell: &str, mode: LockMode) {
        self.cells
            .entry(cell.to_owned())
            .or_default()
            .hold(transaction, mode);
    }

    /// Whether an older transaction holds the lock, or precedes this one in the queue.
    pub(super) fn waits_for_older(&self, transaction: TransactionId, cell: &str) -> bool {
        self.cells.get(cell).is_some_and(|lock| {
            let waiting = lock.waiting.iter().map(|(waiter, _)| waiter);
            let before = waiting.take_while(|waiter| **waiter != transaction);
            let mut others = lock.readers.iter().chain(&lock.writers).chain(before);
            others.any(|other| *other < transaction)
        })
    }

    pub(super) fn leave_queues(&mut self, transaction: TransactionId) {
        for lock in self.cells.values_mut() {
            lock.waiting.retain(|(waiter, _)| *waiter != transaction);
        }
        self.cells.retain(|_, lock| lock.is_in_use());
    }

    pub(super) fn release(&mut self, transaction: TransactionId) {
        self.cells.retain(|_, lock| {
            lock.readers.remove(&transaction);
            lock.writers.remove(&transaction);
            lock.waiting.retain(|(waiter, _)| *waiter != transaction);
            lock.is_in_use()
        });
    }

    /// The number of transactions with locks.
    pub(super) fn holding(&self) -> usize {
        let holders: BTreeSet<_> = self
            .cells
            .values()
            .flat_map(|lock| lock.readers.iter().chain(&lock.writers))
            .collect();
        holders.len()
    }
}

impl Lock {
    fn hold(&mut self, transaction: TransactionId, mode: LockMode) {
        match mode {
            LockMode::Read => self.readers.insert(transaction),
            LockMode::Write => self.writers.insert(transaction),
        };
    }

    fn is_in_use(&self) -> bool {
        !self.writers.is_empty() || !self.readers.is_empty() || !self.waiting.is_empty()
    }

    fn is_free(&self, transaction: TransactionId, mode: LockMode) -> bool {
        let others_write = self.writers.iter().any(|writer| *writer != transaction);
        let others_read = self.readers.iter().any(|reader| *reader != transaction);
        let has_conflict = match mode {
            LockMode::Read => others_write,
            LockMode::Write => others_write || others_read,
        };
        // An upgrade ignores the queue: queued transactions may be waiting for this transaction's read lock.
        let is_holder = self.writers.contains(&transaction) || self.readers.contains(&transaction);
        let mut before = self
            .waiting
            .iter()
            .take_while(|(waiter, _)| *waiter != transaction);
        let is_next = before.all(|(_, queued_mode)| (mode, *queued_mode) == (LockMode::Read, LockMode::Read));
        !has_conflict && (is_holder || is_next)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    fn transactions<const N: usize>() -> [TransactionId; N] {
        std::array::from_fn(|n| TransactionId::new(Timestamp::from_unix_ms(n as u64 + 1), 0))
    }

    #[test]
    fn read_locks_are_shared_and_write_locks_exclusive() {
        let [a, b] = transactions();
        let mut locks = Locks::default();
        assert!(locks.take_or_wait(a, "x", LockMode::Read));
        assert!(locks.take_or_wait(b, "x", LockMode::Read));
        assert!(!locks.take_or_wait(a, "x", LockMode::Write));
        locks.release(b);
        assert_eq!(locks.holding(), 1);
        assert!(locks.take_or_wait(a, "x", LockMode::Write));
        assert!(!locks.take_or_wait(b, "x", LockMode::Read));
        locks.leave_queues(b);
        locks.release(a);
        assert!(locks.cells.is_empty());
    }

    #[test]
    fn locks_are_granted_in_order() {
        let [a, b, c, d] = transactions();
        let mut locks = Locks::default();
        assert!(locks.take_or_wait(a, "x", LockMode::Write));
        assert!(!locks.take_or_wait(b, "x", LockMode::Read));
        assert!(!locks.take_or_wait(c, "x", LockMode::Write));
        assert!(!locks.take_or_wait(d, "x", LockMode::Read));
        locks.release(a);
        assert!(
            locks.waits_for_older(c, "x"),
            "c must wait for b, which is older and queued first"
        );
        assert!(!locks.waits_for_older(b, "x"));
        // b is first, and c precedes d.
        assert!(!locks.take_or_wait(c, "x", LockMode::Write));
        assert!(!locks.take_or_wait(d, "x", LockMode::Read));
        assert!(locks.take_or_wait(b, "x", LockMode::Read));
        assert!(!locks.take_or_wait(d, "x", LockMode::Read));
        // b has a read lock, and its upgrade bypasses the queue.
        assert!(locks.take_or_wait(b, "x", LockMode::Write));
        locks.release(b);
        locks.leave_queues(c);
        assert!(locks.take_or_wait(d, "x", LockMode::Read));
    }
}
