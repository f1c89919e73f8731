//! The reasons for which an interactive transaction can only be aborted.

use std::time::Duration;

use thiserror::Error;
use unanimo_core::{CallNumber, Cause, ParticipantId, Reason};

/// Why a transaction can only be aborted. Its [cause](Self::cause) says whether to try again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Doom {
    /// An operation failed at a participant, or its outcome there is unknown.
    #[error("an operation at participant {participant} did not join: {reason}")]
    Refused {
        /// The participant to which the operation was sent.
        participant: ParticipantId,
        /// The cause, the text, and the value of a typed refusal.
        reason: Reason,
    },
    /// A call ended without a reply, so it is unknown whether its service has joined.
    #[error(
        "a call ended without a reply, so it is unknown whether its participant has joined: {last_error}"
    )]
    Unanswered {
        /// The error of the call.
        last_error: String,
    },
    /// A reply had no valid branch report, the header in which a participant reports whether it has joined.
    /// The call was refused or timed out before it joined, the service has no `JoinLayer`, or a proxy
    /// answered.
    #[error(
        "a reply has no valid branch report ({problem}): the call was refused or timed out before it joined, the \
         service has no JoinLayer, or a proxy answered"
    )]
    Unreported {
        /// The defect in the branch report.
        problem: String,
        /// [`Cause::Busy`] after a status such as 503, and [`Cause::Failed`] otherwise.
        cause: Cause,
    },
    /// A participant restarted after it had joined, and lost its work; or a call reached another of its
    /// processes.
    #[error(
        "participant {participant} restarted between two calls and lost its work, or the calls reached different processes: send all \
         calls of a transaction to one process"
    )]
    Restarted {
        /// The participant that lost its work.
        participant: ParticipantId,
    },
    /// A service replied with an error after it had joined, so it may hold only a part of the call's work.
    #[error("a call failed with {status} after participant {participant} had joined")]
    Failed {
        /// The participant that holds work of the call.
        participant: ParticipantId,
        /// The HTTP or gRPC status of the reply.
        status: String,
        /// What the status means.
        cause: Cause,
    },
    /// A call has broken a rule, such as the one against cycles, or its handler has made a call that failed.
    #[error("in call {call}: {reason}")]
    InCall {
        /// The innermost call that is concerned.
        call: CallNumber,
        /// What has happened there.
        reason: Reason,
    },
    /// The transaction's deadline has passed. Calls after it are not sent, and the participants release their
    /// work.
    #[error("its deadline has passed; give the transaction a timeout that covers all calls")]
    DeadlinePassed,
    /// A participant released its work before the transaction's deadline.
    #[error(
        "participant {participant} released its work after {held:?} (ParticipantOptions::joined_for_at_most)"
    )]
    WorkReleased {
        /// The participant that released its work.
        participant: ParticipantId,
        /// How long the participant held the work.
        held: Duration,
    },
}

impl Doom {
    /// The cause. If it [may pass](Cause::may_pass), a new transaction may succeed.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Refused { reason, .. } | Self::InCall { reason, .. } => reason.cause(),
            Self::Unreported { cause, .. } | Self::Failed { cause, .. } => *cause,
            Self::Unanswered { .. } | Self::Restarted { .. } => Cause::WorkLost,
            Self::DeadlinePassed | Self::WorkReleased { .. } => Cause::Deadline,
        }
    }
}
