//! Bounded in-memory retention of read-only branches, which have no journal record.

use std::collections::VecDeque;
use std::time::Duration;

use crate::{Timestamp, TransactionId};

/// How long after its deadline a participant remembers a read-only branch: a new leader may request the vote
/// again until the deadline, and its message may be late.
const MARGIN: Duration = Duration::from_secs(10);

/// The read-only branches that stay in memory, so that a new leader that retries a Prepare gets the same vote
/// (R6). These branches have no journal record.
#[derive(Clone, Debug, Default)]
pub struct ReadOnlyBranches {
    max: usize,
    /// The branches with the deadlines of their Prepares, earliest first.
    branches: VecDeque<(Timestamp, TransactionId)>,
}

impl ReadOnlyBranches {
    /// Remembers at most `max` branches.
    pub const fn new(max: usize) -> Self {
        Self {
            max,
            branches: VecDeque::new(),
        }
    }

    /// Adds a branch, and returns the evicted ones. It evicts all expired branches, and then those with the
    /// earliest deadlines until at most `max` remain (R14).
    pub fn insert(
        &mut self,
        transaction: TransactionId,
        deadline: Timestamp,
        now: Timestamp,
    ) -> Vec<TransactionId> {
        let index = self.branches.partition_point(|(other, _)| *other <= deadline);
        self.branches.insert(index, (deadline, transaction));
        let expired = self
            .branches
            .partition_point(|(deadline, _)| deadline.after(MARGIN) < now);
        let surplus = self.branches.len().saturating_sub(self.max);
        let forgotten = self.branches.drain(..expired.max(surplus));
        forgotten.map(|(_, transaction)| transaction).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn branches_are_forgotten_after_their_deadlines_and_past_the_maximum() {
        let second = |n: u64| Timestamp::from_unix_ms(n * 1000);
        let transaction = |n| TransactionId::new(second(n), 0);
        let mut branches = ReadOnlyBranches::new(2);
        assert_eq!(branches.insert(transaction(1), second(20), second(1)), []);
        assert_eq!(branches.insert(transaction(2), second(10), second(1)), []);
        // Eviction is by deadline, not by order of arrival.
        assert_eq!(
            branches.insert(transaction(3), second(30), second(1)),
            [transaction(2)]
        );
        assert_eq!(
            branches.insert(transaction(4), second(50), second(31)),
            [transaction(1)]
        );
        assert_eq!(
            branches.insert(transaction(5), second(50), second(41)),
            [transaction(3)]
        );
        // The maximum alone would evict only one of these.
        assert_eq!(
            branches.insert(transaction(6), second(90), second(61)),
            [transaction(4), transaction(5)]
        );
    }
}
