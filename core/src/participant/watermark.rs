//! The watermark at a participant, and admission control for inputs whose transaction id is closed or far
//! ahead (R7).

use std::time::Duration;

use crate::{BranchInput, Timestamp, TransactionId};

/// How far ahead of the local clock a watermark or a new id may lie. The limit allows for a difference of one
/// day between the coordinators' time and this clock. Ignoring a valid watermark for a while is harmless
/// (R8). A watermark further ahead is damaged or forged: with it the participant would refuse every
/// transaction until that time.
pub const MAX_AHEAD: Duration = Duration::from_secs(2 * 24 * 60 * 60);

/// The highest watermark that a participant has received. Transactions below it are closed. It only rises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watermark(Option<TransactionId>);

/// The result of [`Watermark::raise`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RaiseResult {
    /// The watermark has risen.
    Raised,
    /// The received watermark is stale or a duplicate.
    Late,
    /// The received watermark lies too far ahead, and is ignored.
    Implausible,
}

/// The admission decision on an input for an unknown branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Admission {
    /// Pass the input to the branch.
    Step,
    /// Acknowledge the input, without further work and without a record.
    Acknowledge,
    /// Refuse the input: the transaction is closed, so it may have been committed and forgotten.
    Expired,
    /// Refuse the input: the id lies more than [`MAX_AHEAD`] ahead.
    Premature,
}

enum Age {
    Closed,
    Open,
    FarAhead,
}

impl Watermark {
    /// A watermark that closes the transactions below this id; `None` closes nothing.
    pub const fn new(below: Option<TransactionId>) -> Self {
        Self(below)
    }

    /// Transactions below this one are closed.
    pub const fn below(self) -> Option<TransactionId> {
        self.0
    }

    /// Raises the watermark to the one in a coordinator's message, unless that is stale or implausible.
    pub fn raise(&mut self, received: Option<TransactionId>, now: Timestamp) -> RaiseResult {
        if received <= self.0 {
            return RaiseResult::Late;
        }
        if received.is_some_and(|received| received.timestamp() > now.after(MAX_AHEAD)) {
            return RaiseResult::Implausible;
        }
        self.0 = received;
        RaiseResult::Raised
    }

    /// Whether the transaction is closed, so that nothing may begin under its id.
    pub fn closes(self, transaction: TransactionId) -> bool {
        self.0 > Some(transaction)
    }

    /// Whether an id is too far ahead. A record with this id would pin its part of the journal until the
    /// watermark passes the id. A branch that promised under this id would never get a decision, because
    /// coordinators check ids more strictly.
    pub fn is_far_ahead(self, transaction: TransactionId, now: Timestamp) -> bool {
        // The local clock may be a day behind (R8), but the watermark's timestamp is certainly in the past.
        let now = self.0.map_or(now, |below| now.max(below.timestamp()));
        transaction.timestamp() > now.after(MAX_AHEAD)
    }

    /// Decides how to handle an input for an unknown branch. `durable` reads the watermark below which the
    /// participant may have forgotten branches, and is called only when needed.
    pub fn admit(
        self,
        transaction: TransactionId,
        input: &BranchInput,
        now: Timestamp,
        durable: impl Fn() -> Self,
    ) -> Admission {
        let is_forgotten = || durable().closes(transaction);
        match (self.age(transaction, now), input) {
            (Age::Closed, BranchInput::Prepare(_) | BranchInput::Join(_)) => Admission::Expired,
            (Age::FarAhead, BranchInput::Prepare(_) | BranchInput::Join(_)) => Admission::Premature,
            // No tombstone is needed: if the Abort has overtaken a Prepare, the participant refuses that
            // Prepare by its id alone.
            (Age::Closed | Age::FarAhead, BranchInput::Abort) => Admission::Acknowledge,
            // A Commit implies a promise, and a promise is kept until its end is recorded (R1, R3). So a
            // branch that is unknown and closed was committed and forgotten. The Commit can still arrive if
            // the participant learnt the decision from an inquiry, because the coordinator redelivers it
            // until it is acknowledged.
            (Age::Closed, BranchInput::Commit { .. }) if is_forgotten() => Admission::Acknowledge,
            // Any other Commit claims a promise that was never given, and the branch refuses it (R9). The
            // other inputs record nothing about an unknown branch.
            (
                Age::Closed | Age::FarAhead,
                BranchInput::Commit { .. }
                | BranchInput::Resolved(_)
                | BranchInput::Recorded
                | BranchInput::Answered { .. }
                | BranchInput::Applied
                | BranchInput::TimerFired
                | BranchInput::DeadlinePassed
                | BranchInput::Superseded,
            )
            | (Age::Open, _) => Admission::Step,
        }
    }

    fn age(self, transaction: TransactionId, now: Timestamp) -> Age {
        if self.closes(transaction) {
            Age::Closed
        } else if self.is_far_ahead(transaction, now) {
            Age::FarAhead
        } else {
            Age::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JoinRequest, Operation, RequestHash};

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn id(day: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(day * DAY_MS), 0)
    }

    fn day(day: u64) -> Timestamp {
        Timestamp::from_unix_ms(day * DAY_MS)
    }

    #[test]
    fn the_watermark_is_monotonic_and_ignores_far_future_ids() {
        let mut watermark = Watermark::default();
        for (received, raise, below) in [
            (None, RaiseResult::Late, None),
            (Some(10), RaiseResult::Raised, Some(10)),
            (Some(9), RaiseResult::Late, Some(10)),
            (Some(13), RaiseResult::Implausible, Some(10)),
            (Some(12), RaiseResult::Raised, Some(12)),
        ] {
            assert_eq!(watermark.raise(received.map(id), day(10)), raise, "{received:?}");
            assert_eq!(watermark.below(), below.map(id));
        }
    }

    #[test]
    fn admission_to_an_unknown_branch_depends_on_its_id_and_the_input() {
        let join = BranchInput::Join(JoinRequest {
            id: None,
            cluster: "test".parse().unwrap(),
            operation: Operation::new("x"),
            deadline: day(10),
        });
        let commit = BranchInput::Commit {
            request_hash: RequestHash::NONE,
        };
        let (abort, timer) = (BranchInput::Abort, BranchInput::TimerFired);
        let (watermark, durable) = (Watermark::new(Some(id(8))), Watermark::new(Some(id(6))));
        for (day_of_id, input, admission) in [
            (7, &join, Admission::Expired),
            (7, &abort, Admission::Acknowledge),
            (7, &commit, Admission::Step),
            (5, &commit, Admission::Acknowledge),
            (5, &timer, Admission::Step),
            (8, &join, Admission::Step),
            (12, &join, Admission::Step),
            (13, &join, Admission::Premature),
            (13, &abort, Admission::Acknowledge),
            (13, &commit, Admission::Step),
        ] {
            let found = watermark.admit(id(day_of_id), input, day(10), || durable);
            assert_eq!(found, admission, "{input:?} on day {day_of_id}");
        }
    }

    #[test]
    fn a_clock_behind_the_watermark_refuses_no_new_transaction() {
        let watermark = Watermark::new(Some(id(10)));
        assert!(!watermark.is_far_ahead(id(12), day(1)));
        assert!(watermark.is_far_ahead(id(13), day(1)));
    }
}
