//! Decisions, abort reasons, and the reasons for which a message is ignored or refused.

use std::fmt;

use crate::{Cause, Members, ParticipantId, Reason};

/// The irrevocable outcome of a transaction. It exists once its record in the decision table is durable on a
/// quorum (R1, R2).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Decision {
    /// Every member voted Yes or ReadOnly: all effects are applied.
    Commit,
    /// No effects are applied.
    Abort(AbortReason),
}

impl Decision {
    /// Whether this is `Commit`.
    pub fn is_commit(&self) -> bool {
        matches!(self, Self::Commit)
    }

    /// The outcome as a label of metrics and spans.
    pub fn outcome(&self) -> &'static str {
        match self {
            Self::Commit => "committed",
            Self::Abort(_) => "aborted",
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commit => f.write_str("Commit"),
            Self::Abort(reason) => write!(f, "Abort({reason})"),
        }
    }
}

/// Why a transaction was aborted, for the initiator. Its [cause](Self::cause) says whether another attempt
/// is worthwhile.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AbortReason {
    /// A member voted No.
    VotedNo {
        /// The member whose No caused the abort.
        participant: ParticipantId,
        /// The reason of its resource manager, for example "insufficient funds".
        reason: Reason,
    },
    /// The voting deadline passed without the votes of these members.
    DeadlinePassed {
        /// The members without a vote.
        missing: Members,
    },
    /// The initiator or an operator requested the abort.
    Requested,
    /// Presumed abort: the transaction is closed without a record (R7), or its record is for another request
    /// (R12). So this request has not committed, and never will.
    Presumed,
}

impl AbortReason {
    /// The cause of the abort, on which programs act.
    pub fn cause(&self) -> Cause {
        match self {
            Self::VotedNo { reason, .. } => reason.cause(),
            Self::DeadlinePassed { .. } => Cause::Deadline,
            Self::Requested => Cause::Requested,
            Self::Presumed => Cause::OtherRequest,
        }
    }

    /// Whether the same request may succeed as a new transaction, because the cause [may
    /// pass](Cause::may_pass).
    pub fn may_succeed_later(&self) -> bool {
        self.cause().may_pass()
    }
}

impl fmt::Display for AbortReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VotedNo { participant, reason } => write!(f, "{participant} voted No: {reason}"),
            Self::DeadlinePassed { missing } => {
                f.write_str("deadline passed without a vote of ")?;
                for (index, participant) in missing.iter().enumerate() {
                    write!(f, "{}{participant}", if index == 0 { "" } else { ", " })?;
                }
                Ok(())
            }
            Self::Requested => f.write_str("requested by the initiator or an operator"),
            Self::Presumed => f.write_str("presumed: no decision is recorded for this request"),
        }
    }
}

/// Why a state machine ignored a message that violates no rule (R9). Drivers count these reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IgnoreReason {
    /// A duplicate of the member's vote.
    RepeatedVote,
    /// A vote after the decision was proposed.
    LateVote,
    /// A vote or acknowledgement of a participant that is not a member.
    NotAMember,
    /// A timer that fired after its phase had ended.
    LateTimer,
    /// A duplicate or unexpected acknowledgement.
    RepeatedAcknowledgement,
    /// A request to abort while a decision is being proposed. The caller gets that decision.
    AlreadyDeciding,
    /// A duplicate of the decision.
    RepeatedDecision,
    /// An answer to an inquiry, after the coordinator has delivered the decision.
    LateAnswer,
    /// The table reported superseded votes, but the transaction no longer waits for its proposed Commit.
    LateSupersession,
    /// A duplicate Prepare while the branch works on the first. Both get the same vote.
    AlreadyPreparing,
    /// A redelivered decision while the branch applies it. Both get the same acknowledgement.
    AlreadyApplying,
    /// The result of work or of a write that the branch started in an earlier phase.
    LateCompletion,
}

/// A message that violates the protocol. It is refused without an effect and raises an alarm (R9).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    /// A Commit for an aborted branch.
    CommitOfAborted,
    /// An Abort for a committed branch.
    AbortOfCommitted,
    /// A Commit for a branch that never promised.
    CommitOfUnprepared,
    /// A Commit for a request other than the prepared one, under the same id (R12).
    CommitOfAnotherRequest,
    /// A decision that contradicts the known one.
    DecisionChanged {
        /// The decision that was known first.
        known: Decision,
        /// The decision that arrived later.
        other: Decision,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CommitOfAborted => f.write_str("Commit for a branch that is aborted"),
            Self::AbortOfCommitted => f.write_str("Abort for a branch that is committed"),
            Self::CommitOfUnprepared => f.write_str("Commit for a branch that never promised"),
            Self::CommitOfAnotherRequest => f.write_str("Commit for another request under the same id"),
            Self::DecisionChanged { known, other } => write!(f, "decision {other} after {known}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reason::{EXPIRED, NEVER_SAW};

    #[test]
    fn only_transient_aborts_may_succeed_later() {
        let voted_no = |reason: Reason| AbortReason::VotedNo {
            participant: "bank".parse().unwrap(),
            reason,
        };
        for reason in [
            Reason::from("busy"),
            Reason::from("busy: too many audits"),
            NEVER_SAW.into(),
            EXPIRED.into(),
        ] {
            assert!(voted_no(reason.clone()).may_succeed_later(), "{reason}");
        }
        for reason in ["", "insufficient funds", "business closed", "busybody"] {
            assert!(!voted_no(reason.into()).may_succeed_later(), "{reason}");
        }
        let missing = Members::from(["bank".parse().unwrap()]);
        assert!(AbortReason::DeadlinePassed { missing }.may_succeed_later());
        for reason in [AbortReason::Requested, AbortReason::Presumed] {
            assert!(!reason.may_succeed_later(), "{reason}");
        }
    }
}
