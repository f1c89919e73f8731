//! The failure of a call after its retries, and what it proves about the transaction (R13).

use std::time::Duration;

use unanimo_core::{CallEnd, EarlierCall, LastRefusal, Members, Reach, TransactionId};
use unanimo_proto::ErrorReason;

use crate::new_ids::wrong_clock;
use crate::{CallError, CommitError, SubmitError};

/// Why the retry loop ended without an answer.
pub(crate) enum RetryFailure {
    /// The last attempt was refused permanently.
    Refused {
        reason: ErrorReason,
        message: String,
        reach: Reach,
        waited: Duration,
    },
    /// The call timed out, no node accepts connections from this client, or the call was made outside a tokio
    /// runtime.
    NoAnswer {
        reason: ErrorReason,
        reach: Reach,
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
            // Only a new id reaches this arm, so the local clock is wrong. For any other id this refusal maps
            // to `Expired` or `Unknown`.
            Self::Refused {
                reason: reason @ ErrorReason::Expired,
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
                reason: ErrorReason::Premature,
                waited,
                last_error,
                ..
            } if earlier != EarlierCall::SameId => SubmitError::Unknown {
                transaction,
                waited,
                last_error: wrong_clock(&last_error),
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

    /// Reclassifies the failure of a call that may lead to a commit. A refusal proves nothing about earlier
    /// attempts, so it becomes `NoAnswer` if one of them may have started the transaction. The exception is
    /// `EXPIRED`, after which nothing more happens under the id. If the request was never written, `NoAnswer`
    /// becomes `Refused`, but only for a first call: an earlier call may have committed, which leaves the
    /// outcome unknown.
    fn of_transaction(self, earlier: EarlierCall) -> Self {
        match (self.call_end(earlier), self) {
            (
                CallEnd::Unknown,
                Self::Refused {
                    reason,
                    message,
                    reach,
                    waited,
                },
            ) => Self::NoAnswer {
                reason,
                reach,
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
                    "no coordinator could be reached within {waited:?}; the last error was: {last_error}"
                ),
                reach: Reach::Unsent,
                waited,
            },
            (_, unchanged) => unchanged,
        }
    }

    /// The conclusion from this failure about a transaction that the call may have started.
    pub(crate) fn call_end(&self, earlier: EarlierCall) -> CallEnd {
        match self {
            Self::Refused { reason, reach, .. } => {
                let refusal = match reason {
                    ErrorReason::Expired => LastRefusal::Expired,
                    _ => LastRefusal::Permanent,
                };
                CallEnd::of(earlier, *reach, Some(refusal))
            }
            Self::NoAnswer { reach, .. } => CallEnd::of(earlier, *reach, None),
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
            // Reports `PREMATURE` instead of a timeout, because an operator has to correct a clock.
            RetryFailure::NoAnswer {
                reason: reason @ ErrorReason::Premature,
                last_error: message,
                ..
            } => Self::Refused { reason, message },
            RetryFailure::NoAnswer {
                waited, last_error, ..
            } => Self::NoAnswer { waited, last_error },
        }
    }
}
