//! Errors, and whether they are definite.

use std::time::Duration;

use thiserror::Error;
use unanimo_core::{IdempotencyKey, Members, TransactionId};
use unanimo_proto::{Doom, ErrorReason};
use unanimo_transport::BadAddress;

/// Why a client cannot be created.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The list of coordinators is empty.
    #[error("no coordinator address was given; name at least one as host:port")]
    NoCoordinators,
    /// An address is malformed or unusable.
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
}

/// Why `submit` has no outcome.
#[derive(Debug, Error)]
pub enum SubmitError {
    /// Either the cluster refused the request permanently without starting it, or this was the first call
    /// with its id and it could not be sent to any coordinator before the timeout
    /// ([`ErrorReason::NoLeader`]). Definite for *this call*: it had no effect and will have none.
    ///
    /// It proves nothing about an earlier call with the same id or key that ended in
    /// [`Unknown`](Self::Unknown) or [`KeyUnknown`](Self::KeyUnknown). That earlier call may still commit,
    /// because its prepared members inquire about the decision. For example, a new leader with lower limits
    /// refuses the retry of a request that its predecessor has started. After such a call, get the outcome
    /// with [`Client::outcome`](crate::Client::outcome), or with the same request under the same key, before
    /// you submit the request under a new id or key.
    #[error("this call was refused and had no effect: {message}")]
    Refused {
        /// The machine-readable reason.
        reason: ErrorReason,
        /// The explanation as text.
        message: String,
    },
    /// The transaction is older than the retention window, and the cluster has forgotten it. Indefinite: it
    /// may have committed, aborted or never started, and nothing will happen under this id again. Only the
    /// participants' data shows the outcome.
    #[error("the outcome of transaction {transaction} has expired: {message}")]
    Expired {
        /// The id whose outcome is unknown.
        transaction: TransactionId,
        /// The explanation, with the age limit.
        message: String,
    },
    /// An attempt of this call or of an earlier call may have started the transaction, and no outcome
    /// arrived: the call timed out, no coordinator accepted this client's connections, or a later attempt of
    /// this call was refused. Indefinite: the transaction may have committed, may still commit, or may never
    /// commit.
    ///
    /// A call that was refused temporarily until its timeout ends here, too: a proxy may have delivered
    /// another copy of it.
    #[error(
        "the outcome of transaction {transaction} is unknown after {waited:?} ({last_error}); \
         submit it again with the same id, or ask for its outcome by id"
    )]
    Unknown {
        /// The transaction, for a retry.
        transaction: TransactionId,
        /// The duration of the call.
        waited: Duration,
        /// The error of the last attempt.
        last_error: String,
    },
    /// As [`Unknown`](Self::Unknown), for a request with an idempotency key: retry with the same key.
    #[error(
        "the outcome of the request under idempotency key {key:?} is unknown after {waited:?} ({last_error}); \
         submit the same branches under the same key again"
    )]
    KeyUnknown {
        /// The key, for a retry.
        key: IdempotencyKey,
        /// The duration of the call.
        waited: Duration,
        /// The error of the last attempt.
        last_error: String,
    },
}

impl SubmitError {
    /// The error of a request with a key, which is retried by its key and not by its id.
    pub(crate) fn under_key(self, key: &IdempotencyKey) -> Self {
        match self {
            Self::Unknown {
                waited, last_error, ..
            } => Self::KeyUnknown {
                key: key.clone(),
                waited,
                last_error,
            },
            Self::Refused {
                reason: reason @ ErrorReason::RequestMismatch,
                message,
            } => Self::Refused {
                reason,
                message: format!(
                    "{message}. Another request has the key {key:?}, and may have committed: Client::look_up returns its outcome"
                ),
            },
            other => other,
        }
    }

    /// True only if this call did not and will not lead to a commit. The transaction will not commit either,
    /// unless an earlier call with the same id or key ended without an answer: see
    /// [`Refused`](Self::Refused).
    pub fn is_definite(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::Expired { .. } | Self::Unknown { .. } | Self::KeyUnknown { .. } => false,
        }
    }
}

/// Why the commit of an interactive transaction has no outcome.
#[derive(Debug, Error)]
pub enum CommitError {
    /// No participant has joined, so there is nothing to commit. Nothing was sent.
    #[error("no participant has joined transaction {transaction}; there is nothing to commit")]
    NoBranches {
        /// The transaction without branches.
        transaction: TransactionId,
    },
    /// Some calls to services within the transaction are still in flight. The commit was not sent, and the
    /// transaction aborts at its deadline at the latest.
    #[error(
        "{calls} calls of transaction {transaction} are still in flight; nothing was committed. Await their replies first"
    )]
    CallsUnderWay {
        /// The transaction with calls in flight.
        transaction: TransactionId,
        /// The number of calls in flight.
        calls: usize,
    },
    /// The transaction can only be aborted. The commit was not sent.
    #[error("transaction {transaction} can only be aborted: {doom}")]
    Doomed {
        /// The transaction to abort.
        transaction: TransactionId,
        /// Why it cannot commit.
        doom: Doom,
    },
    /// Either the commit was refused permanently and started nothing, or it was the transaction's first
    /// commit call, made through [`InteractiveTransaction::commit`](crate::InteractiveTransaction::commit),
    /// and it could not be sent before the timeout. Definite for *this call*; it proves nothing about an
    /// earlier one that ended in [`Unknown`](Self::Unknown), as [`SubmitError::Refused`] explains.
    #[error("this commit was refused and had no effect: {message}")]
    Refused {
        /// The machine-readable reason.
        reason: ErrorReason,
        /// The explanation as text.
        message: String,
    },
    /// The transaction is older than the retention window, and the cluster has forgotten it. Indefinite: an
    /// earlier call may have committed it. Nothing will happen under this id again; only the participants'
    /// data shows the outcome.
    #[error("the outcome of transaction {transaction} has expired: {message}")]
    Expired {
        /// The id whose outcome is unknown.
        transaction: TransactionId,
        /// The explanation, with the age limit.
        message: String,
    },
    /// An attempt of this call or of an earlier call may have committed the transaction, and no outcome
    /// arrived: the call timed out, no coordinator accepted this client's connections, or a later attempt of
    /// this call was refused. Indefinite: the transaction may have committed, may still commit, or may never
    /// commit.
    #[error(
        "the outcome of transaction {transaction} is unknown after {waited:?} ({last_error}); \
         commit it again with the same participants, or ask for its outcome by id"
    )]
    Unknown {
        /// The transaction, for a retry.
        transaction: TransactionId,
        /// The participants, for a retry.
        participants: Members,
        /// The duration of the call.
        waited: Duration,
        /// The error of the last attempt.
        last_error: String,
    },
}

impl CommitError {
    /// True only if this call did not and will not lead to a commit. The transaction will not commit either,
    /// unless an earlier call with the same id ended without an answer: see [`SubmitError::Refused`].
    pub fn is_definite(&self) -> bool {
        match self {
            Self::NoBranches { .. }
            | Self::CallsUnderWay { .. }
            | Self::Doomed { .. }
            | Self::Refused { .. } => true,
            Self::Expired { .. } | Self::Unknown { .. } => false,
        }
    }
}

/// Why a call has no answer. It proves nothing about any transaction.
#[derive(Debug, Error)]
pub enum CallError {
    /// The cluster refused the call permanently, or with [`ErrorReason::Premature`] until the timeout. Other
    /// temporary refusals end in [`NoAnswer`](Self::NoAnswer).
    #[error("refused: {message}")]
    Refused {
        /// The machine-readable reason.
        reason: ErrorReason,
        /// The explanation as text.
        message: String,
    },
    /// The call timed out, no coordinator accepted this client's connections, or the call was made outside a
    /// tokio runtime.
    #[error("no coordinator answered within {waited:?}; the last error was: {last_error}")]
    NoAnswer {
        /// The duration of the call.
        waited: Duration,
        /// The error of the last attempt.
        last_error: String,
    },
}
