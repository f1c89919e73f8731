//! What an application hears from the cluster, whether through the client library or the HTTP gateway.

use unanimo_core::{Cause, Decision, Members, Results, TransactionId};
use unanimo_proto::ErrorReason;

use super::history::Answer;

/// The end of one call, after its retries.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    Decided(Outcome),
    /// A query has found no decision, or an unused key.
    Undecided,
    /// The id or the key belongs to another request.
    Mismatch,
    /// The call had no effect, for this reason.
    Refused(String),
    /// The cluster has forgotten the transaction (R7).
    Expired,
    Unknown(String),
}

#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) transaction: TransactionId,
    /// None for a commit.
    pub(super) abort: Option<Abort>,
    /// Whether no other attempt may follow under the key.
    pub(super) is_final: bool,
    pub(super) results: Results,
    /// The members at which a read may still miss the commit.
    pub(super) unapplied: Members,
}

#[derive(Clone, Debug)]
pub(super) struct Abort {
    pub(super) cause: Cause,
    pub(super) message: String,
}

impl Reply {
    /// A definite error with this machine-readable reason.
    pub(super) fn refused(reason: &str) -> Self {
        match reason == ErrorReason::RequestMismatch.as_str() {
            true => Self::Mismatch,
            false => Self::Refused(reason.to_owned()),
        }
    }

    /// The reply as the history records it.
    pub(super) fn answer(&self) -> Answer {
        match self {
            Self::Decided(outcome) => outcome.answer(),
            Self::Mismatch => Answer::Refused("mismatch".to_owned()),
            Self::Refused(reason) => Answer::Refused(reason.clone()),
            Self::Undecided => Answer::Unknown("undecided".to_owned()),
            Self::Expired => Answer::Unknown("expired".to_owned()),
            Self::Unknown(error) => Answer::Unknown(error.clone()),
        }
    }
}

impl Outcome {
    /// The outcome of a reply that has only the decision.
    pub(super) fn of(transaction: TransactionId, decision: &Decision) -> Self {
        let abort = match decision {
            Decision::Commit => None,
            Decision::Abort(reason) => Some(Abort {
                cause: reason.cause(),
                message: reason.to_string(),
            }),
        };
        Self {
            transaction,
            is_final: abort.as_ref().is_none_or(|abort| abort.cause == Cause::Refused),
            abort,
            results: Results::new(),
            unapplied: Members::new(),
        }
    }

    /// The cause of the abort; None for a commit.
    pub(super) fn cause(&self) -> Option<Cause> {
        self.abort.as_ref().map(|abort| abort.cause)
    }

    pub(super) fn answer(&self) -> Answer {
        match &self.abort {
            None => Answer::Committed,
            Some(abort) => Answer::Aborted(abort.message.clone()),
        }
    }
}
