//! Errors of a bank.

use thiserror::Error;
use unanimo_participant::ResourceError;
use unanimo_table::TableError;

/// A fatal error, or an invalid call.
#[derive(Debug, Error)]
pub enum BankError {
    /// The table failed. The last change may or may not be on disk.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The table contains a malformed key or value.
    #[error("the accounts are damaged: {what}")]
    Damaged {
        /// Describes the malformed entry.
        what: String,
    },
    /// An operation was already applied or cannot be applied: the accounts do not match the participant's
    /// journal.
    #[error(
        "the accounts and the participant's journal do not match: {what}; restore both from the same copy"
    )]
    Mismatch {
        /// Describes the mismatch.
        what: String,
    },
    /// The call is invalid; nothing was changed.
    #[error("{what}")]
    Refused {
        /// The reason for the refusal.
        what: String,
    },
}

impl From<BankError> for ResourceError {
    /// Every bank error is fatal: a retry would not succeed.
    fn from(error: BankError) -> Self {
        Self::failed(error)
    }
}
