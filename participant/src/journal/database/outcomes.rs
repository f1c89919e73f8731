//! The outcomes that one process of a shared journal remembers. They are hints: the database has the marks of
//! commits, and a tombstone may be lost (R4).

use std::collections::BTreeMap;

use unanimo_core::{Branch, Finish, Record, TransactionId};

/// Maximum number of outcomes, which then take a few megabytes. Above it the oldest transactions are dropped.
const MAX_OUTCOMES: usize = 65_536;

#[derive(Default)]
pub(super) struct RecentOutcomes {
    outcomes: BTreeMap<TransactionId, Finish>,
    /// Branches that wait for the confirmation of their record.
    pub(super) recorded: Vec<TransactionId>,
    /// Finished branches that are still in the registry.
    pub(super) unstored: Vec<TransactionId>,
    /// The last watermark that this process has written to the database.
    pub(super) closed: Option<TransactionId>,
}

impl RecentOutcomes {
    pub(super) fn add(&mut self, end: &Record) {
        let (transaction, finish) = match end.clone() {
            Record::Committed {
                transaction,
                request_hash,
            } => (transaction, Finish::Committed { request_hash }),
            Record::Aborted { transaction, reason } => (transaction, Finish::Aborted { reason }),
            Record::Started { .. }
            | Record::Registered { .. }
            | Record::Closed { .. }
            | Record::Prepared(..) => {
                unreachable!("a branch in a shared journal appends only its outcome")
            }
        };
        self.outcomes.insert(transaction, finish);
        self.unstored.push(transaction);
        if self.outcomes.len() > MAX_OUTCOMES {
            self.outcomes.pop_first();
        }
    }

    pub(super) fn branch(&self, transaction: TransactionId) -> Option<Branch> {
        let finish = self.outcomes.get(&transaction)?;
        Some(Branch::finished(transaction, finish.clone()))
    }

    pub(super) fn forget_closed(&mut self) {
        if let Some(below) = self.closed {
            self.outcomes = self.outcomes.split_off(&below);
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn the_oldest_and_the_closed_outcomes_are_dropped() {
        let id = |ms| TransactionId::new(Timestamp::from_unix_ms(ms as u64), 0);
        let mut outcomes = RecentOutcomes::default();
        for transaction in (0..=MAX_OUTCOMES).map(id) {
            let reason = String::new();
            outcomes.add(&Record::Aborted {
                transaction,
                reason: reason.into(),
            });
        }
        let known = |outcomes: &RecentOutcomes| [0, 1, 2].map(|ms| outcomes.branch(id(ms)).is_some());
        assert_eq!(known(&outcomes), [false, true, true]);
        outcomes.closed = Some(id(2));
        outcomes.forget_closed();
        assert_eq!(known(&outcomes), [false, false, true]);
    }
}
