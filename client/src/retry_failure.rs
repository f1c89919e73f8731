//! The failure of a call after its retries, and what it proves about the transaction (R13).

use std::time::Duration;

use unanimo_core::{CallEnd, EarlierCall, LastRefusal, Members, TransactionId};
use unanimo_proto::ErrorReason;

use crate::new_ids::wrong_clock;
use crate::{CallError, CommitError, SubmitError};

/// Why the retry loop ended without an answer.
pub(crate) enum RetryFailure {
    /// The last attempt was refused permanently, or it was refused with `PREMATURE` and no time was left for a retry.
    Refused {
        reason: ErrorReason,
        message: String,
        /// Whether an earlier attempt may have had an effect.
        may_have_started: bool,
        waited: Duration,
    },
    /// The call timed out, no node accepts connections from this client, or the call was made outside a tokio runtime.
    NoAnswer {
        reason: ErrorReason,
        /// Whether an attempt may have had an effect. If not, each coordinator was unreachable or refused the call temporarily.
        may_have_started: bool,
        waited: Duration,
        last_error: String,
    },
}

impl RetryFailure {
    pub(crate) fn into_submit_error(self, transaction: TransactionId, earlier: EarlierCall) -> SubmitError {
        let end = self.call_end(earlier);
        match self.of_transaction(earlier) {
            Self::Refused { message, .. } if end == CallEnd::Expired => {
                SubmitError::Expired { transaction, message }
            }
            // Only a new id reaches this arm, so the local clock is wrong. For any other id this refusal maps to `Expired` or
            // `Unknown`.
            Self::Refused {
                reason: reason @ (ErrorReason::Expired | ErrorReason::Premature),
                message,
                ..
            } => SubmitError::Refused {
                reason,
                message: with_commit_caveat(earlier, wrong_clock(&message)),
            },
            Self::Refused { reason, message, .. } => SubmitError::Refused {
                reason,
                message: with_commit_caveat(earlier, message),
            },
            Self::NoAnswer {
                waited, last_error, ..
            } => SubmitError::Unknown {
                transaction,
                waited,
                last_error,
            },
        }
    }

    pub(crate) fn into_commit_error(
        self,
        transaction: TransactionId,
        participants: &Members,
        earlier: EarlierCall,
    ) -> CommitError {
        match self.of_transaction(earlier) {
            Self::Refused {
                reason: ErrorReason::Expired,
                message,
                ..
            } => CommitError::Expired { transaction, message },
            Self::Refused { reason, message, .. } => CommitError::Refused {
                reason,
                message: with_commit_caveat(earlier, message),
            },
            Self::NoAnswer {
                waited, last_error, ..
            } => CommitError::Unknown {
                transaction,
                participants: participants.clone(),
                waited,
                last_error,
            },
        }
    }

    /// Reclassifies the failure of a call that may lead to a commit. A refusal proves nothing about earlier attempts, so it becomes
    /// `NoAnswer` if one of them may have started the transaction. The exception is `EXPIRED`, after which nothing more happens under the
    /// id. If no attempt has started anything, `NoAnswer` becomes `Refused`, but only for a first call: an earlier call may have committed,
    /// which leaves the outcome unknown.
    fn of_transaction(self, earlier: EarlierCall) -> Self {
        match (self.call_end(earlier), self) {
            (
                CallEnd::Unknown,
                Self::Refused {
                    reason,
                    message,
                    may_have_started,
                    waited,
                },
            ) => Self::NoAnswer {
                reason,
                may_have_started,
                waited,
                last_error: format!("{}: {message}", reason.as_str()),
            },
            (
                CallEnd::NotStarted,
                Self::NoAnswer {
                    reason,
                    waited,
                    last_error,
                    ..
                },
            ) => Self::Refused {
                reason,
                message: format!(
                    "no coordinator accepted the request within {waited:?}; the last error was: {last_error}"
                ),
                may_have_started: false,
                waited,
            },
            (_, unchanged) => unchanged,
        }
    }

    /// The conclusion from this failure about a transaction that the call may have started.
    pub(crate) fn call_end(&self, earlier: EarlierCall) -> CallEnd {
        match self {
            Self::Refused {
                reason,
                may_have_started,
                ..
            } => {
                let refusal = match reason {
                    ErrorReason::Expired => LastRefusal::Expired,
                    ErrorReason::Premature => LastRefusal::Premature,
                    _ => LastRefusal::Permanent,
                };
                CallEnd::of(earlier, *may_have_started, Some(refusal))
            }
            Self::NoAnswer { may_have_started, .. } => CallEnd::of(earlier, *may_have_started, None),
        }
    }
}

/// Appends a caveat to the message of a refusal: an earlier call may still commit.
pub(crate) fn with_commit_caveat(earlier: EarlierCall, message: String) -> String {
    match earlier {
        EarlierCall::None | EarlierCall::Join => message,
        EarlierCall::SameKey => format!(
            "{message}; if an earlier call under this key got no reply, its transaction may still commit: fix the cause and submit the \
             same branches under the same key again"
        ),
        EarlierCall::SameId => format!(
            "{message}; if an earlier call with this id got no reply, the transaction may still commit: ask for its outcome by id"
        ),
    }
}

impl From<RetryFailure> for CallError {
    fn from(failure: RetryFailure) -> Self {
        match failure {
            RetryFailure::Refused { reason, message, .. } => Self::Refused { reason, message },
            RetryFailure::NoAnswer {
                waited, last_error, ..
            } => Self::NoAnswer { waited, last_error },
        }
    }
}
