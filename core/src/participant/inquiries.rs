//! Schedules the inquiries of branches in doubt, with backoff (R5).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::mutants::{self, Mutant};
use crate::{Timestamp, TransactionId};

/// Maximum inquiries in one call (R14).
pub const MAX_INQUIRIES: usize = 1024;

/// First backoff after a round of inquiries without a decision. A healthy cluster decides with one quorum
/// write.
pub const INITIAL_INQUIRY_BACKOFF: Duration = Duration::from_millis(50);

/// Minimum for the first backoff after a refused inquiry.
const MIN_REFUSAL_BACKOFF: Duration = Duration::from_millis(100);

/// The branches in doubt, and when each is due for an inquiry.
///
/// Times are durations since a fixed start, by a monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct InquirySchedule {
    /// Time in doubt before the first inquiry.
    inquiry_after: Duration,
    branches: BTreeMap<TransactionId, PendingInquiry>,
}

#[derive(Clone, Debug)]
struct PendingInquiry {
    /// When the branch prepared, by the wall clock.
    since: Timestamp,
    due: Duration,
    /// Consecutive refused inquiries.
    refusals: u32,
}

impl InquirySchedule {
    /// An empty schedule. A branch first inquires after `inquiry_after` in doubt.
    pub const fn new(inquiry_after: Duration) -> Self {
        Self {
            inquiry_after,
            branches: BTreeMap::new(),
        }
    }

    /// Schedules the first inquiry of a branch that has just prepared.
    pub fn note_prepared(&mut self, transaction: TransactionId, since: Timestamp, now: Duration) {
        self.insert(transaction, since, now.saturating_add(self.inquiry_after));
    }

    /// Schedules an immediate inquiry for a branch that recovery found in doubt.
    pub fn note_recovered(&mut self, transaction: TransactionId, since: Timestamp, now: Duration) {
        self.insert(transaction, since, now);
    }

    fn insert(&mut self, transaction: TransactionId, since: Timestamp, due: Duration) {
        let pending = PendingInquiry {
            since,
            due,
            refusals: 0,
        };
        self.branches.insert(transaction, pending);
    }

    /// Removes a branch whose decision is known.
    pub fn note_resolved(&mut self, transaction: TransactionId) {
        self.branches.remove(&transaction);
    }

    /// Resets the backoff that refused inquiries have built up, because a coordinator is running the
    /// transaction.
    pub fn note_adopted(&mut self, transaction: TransactionId) {
        if let Some(pending) = self.branches.get_mut(&transaction) {
            pending.refusals = 0;
        }
    }

    /// Reschedules a refused inquiry with exponential backoff, capped at `longest`. Returns whether this is
    /// the first of consecutive refusals.
    pub fn note_refused(&mut self, transaction: TransactionId, now: Duration, longest: Duration) -> bool {
        let Some(pending) = self.branches.get_mut(&transaction) else {
            return false;
        };
        let first = self.inquiry_after.max(MIN_REFUSAL_BACKOFF);
        let delay = first.saturating_mul(2_u32.saturating_pow(pending.refusals));
        pending.due = now.saturating_add(delay.min(longest));
        pending.refusals += 1;
        pending.refusals == 1
    }

    /// When the next branch is due; none if no branch is in doubt.
    pub fn next_due(&self) -> Option<Duration> {
        self.branches.values().map(|pending| pending.due).min()
    }

    /// Returns every branch that is due, and schedules its next inquiry after `delay`.
    pub fn take_due(&mut self, now: Duration, delay: Duration) -> Vec<TransactionId> {
        let due = self.branches.iter_mut().filter(|(_, pending)| pending.due <= now);
        due.map(|(transaction, pending)| {
            pending.due = now.saturating_add(delay);
            *transaction
        })
        .collect()
    }

    /// The branches in doubt.
    pub fn in_doubt(&self) -> impl ExactSizeIterator<Item = TransactionId> {
        self.branches.keys().copied()
    }

    /// The earliest prepare time among the branches in doubt.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.branches.values().map(|pending| pending.since).min()
    }
}

/// The branch to which a Commit for this transaction applies: the transaction's own branch.
///
/// The function exists for the planted bug M15, which commits another branch in doubt instead. A mutant that
/// only skipped the comparison of request hashes would hardly ever commit a wrong branch, because few runs
/// have two requests under one id.
pub fn commit_target(
    transaction: TransactionId,
    in_doubt: impl FnOnce() -> Vec<TransactionId>,
) -> TransactionId {
    if mutants::is_on(Mutant::M15) {
        let in_doubt = in_doubt();
        let oldest = in_doubt.first().filter(|_| !in_doubt.contains(&transaction));
        return oldest.copied().unwrap_or(transaction);
    }
    transaction
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_branch_inquires_after_a_delay_and_a_recovered_one_immediately() {
        let transaction = |n| TransactionId::new(Timestamp::from_unix_ms(n), 0);
        let mut schedule = InquirySchedule::new(MS * 500);
        schedule.note_prepared(transaction(1), Timestamp::from_unix_ms(7), MS * 1000);
        assert_eq!(schedule.next_due(), Some(MS * 1500));
        schedule.note_recovered(transaction(2), Timestamp::from_unix_ms(3), MS * 1000);
        assert_eq!(schedule.take_due(MS * 1000, MS * 50), [transaction(2)]);
        assert_eq!(schedule.next_due(), Some(MS * 1050));
        assert_eq!(
            (schedule.in_doubt().len(), schedule.oldest()),
            (2, Some(Timestamp::from_unix_ms(3)))
        );
        schedule.note_resolved(transaction(2));
        assert_eq!(schedule.next_due(), Some(MS * 1500));
    }

    #[test]
    fn refused_inquiries_back_off_until_an_answer() {
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 0);
        let mut schedule = InquirySchedule::new(MS * 10);
        schedule.note_recovered(transaction, Timestamp::default(), Duration::ZERO);
        for (delay, is_first) in [(100, true), (200, false), (400, false), (500, false)] {
            assert_eq!(
                schedule.note_refused(transaction, Duration::ZERO, MS * 500),
                is_first
            );
            assert_eq!(schedule.next_due(), Some(MS * delay));
        }
        schedule.note_adopted(transaction);
        assert!(schedule.note_refused(transaction, Duration::ZERO, MS * 500));
        assert_eq!(schedule.next_due(), Some(MS * 100));
    }
}
