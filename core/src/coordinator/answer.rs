//! When an initiator hears of a commit.
//!
//! A transaction is committed once its decision is recorded, but its members still have to apply it. An
//! initiator that got its answer in between would read the old state, or the new state at one member and the
//! old state at another. So the answer waits until every member has applied the commit: its effects are
//! visible, though perhaps not durable.
//!
//! A node knows that from two sources. The table lists the members that have yet to acknowledge, and an
//! acknowledgement implies that the commit is applied. It may take a linger and a forced write, so a member
//! also sends an earlier [notice](crate::TransactionInput::Applied). Notices stay in the memory of the
//! leader. A new leader gets them again when it delivers the decision again.
//!
//! The wait is bounded, because the outcome is final whether or not a member is there. The answer names the
//! members that it has not heard from.

use std::time::Duration;

use crate::Members;
use crate::table::DecisionRecord;

/// The longest time for which members delay the answer to an initiator.
pub const MAX_APPLIED_WAIT: Duration = Duration::from_secs(1);

/// When the initiator of a transaction that commits gets its answer. An abort is always answered once it is
/// recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnswerWhen {
    /// Once every member has applied the commit, so that a read after the answer finds its effects. A member
    /// that is away delays the answer by a second at most.
    #[default]
    Applied,
    /// Once the decision is recorded. This saves a round trip and the members' commits, but a read after the
    /// answer may miss the effects.
    Decided,
}

/// How long the answer to a call may wait for members. It leaves half of the time until the call's deadline
/// for the way back, because a timeout would turn a known commit into an unknown outcome.
pub fn applied_wait(until_deadline: Option<Duration>) -> Duration {
    until_deadline.map_or(MAX_APPLIED_WAIT, |remaining| MAX_APPLIED_WAIT.min(remaining / 2))
}

/// The members for which the answer to a committed transaction waits, given its record and the members that
/// are [known to have applied it](crate::Transaction::applied). A commit loses its record only after all
/// members have acknowledged it (R7).
pub fn unapplied(record: Option<&DecisionRecord>, applied: &Members) -> Members {
    record.map_or_else(Members::new, |record| {
        record.unacknowledged.difference(applied).cloned().collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_well_before_the_deadline_of_the_call() {
        let ms = Duration::from_millis;
        for (remaining, wait) in [
            (None, 1000),
            (Some(30_000), 1000),
            (Some(1000), 500),
            (Some(0), 0),
        ] {
            assert_eq!(applied_wait(remaining.map(ms)), ms(wait), "{remaining:?}");
        }
    }
}
