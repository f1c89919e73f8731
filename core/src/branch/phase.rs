//! The state of a branch. Each phase owns the data that is valid in it.

use std::fmt;

use bytes::Bytes;

use super::{JoinRequest, PrepareRequest};
use crate::{Prepared, Reason, Receipt, RequestHash, Timestamp};

/// Work that the resource manager has done for a branch before its vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    /// Reads only, without locks.
    Read,
    /// Work with locks.
    Held {
        /// The redo data of the resource manager.
        redo: Bytes,
    },
}

/// How a branch ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Finish {
    /// Committed: the effects were applied exactly once.
    Committed {
        /// Hash of the request.
        request_hash: RequestHash,
    },
    /// Aborted: no effects, now or later.
    Aborted {
        /// The reason for the No to a late Prepare.
        reason: Reason,
    },
    /// Read-only: the branch had no effects.
    ReadOnly {
        /// Hash of the request.
        request_hash: RequestHash,
    },
}

/// The phases of a branch. The [module](crate::branch#phases) explains them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The participant knows nothing of the transaction.
    Unknown,
    /// The resource manager works on an operation of an interactive transaction.
    Joining {
        /// The join that is in progress.
        request: Box<JoinRequest>,
        /// The work of earlier operations.
        done: Option<Work>,
        /// The numbered calls in `done`.
        receipt: Option<Box<Receipt>>,
    },
    /// Work is held until a vote is requested or the deadline passes.
    Joined {
        /// The work of the operations so far.
        work: Work,
        /// The numbered calls in `work`.
        receipt: Option<Box<Receipt>>,
        /// When the work is released, by this participant's clock.
        deadline: Timestamp,
    },
    /// The resource manager works on an operation that will be rolled back.
    Interrupted {
        /// The work of earlier operations.
        done: Option<Work>,
        /// The reason for the No to a late Prepare.
        reason: Reason,
    },
    /// The resource manager works on the operation, or votes on joined work.
    Preparing(PrepareRequest),
    /// An Abort has arrived during `Preparing`; the branch waits for the resource manager's result.
    Cancelling,
    /// The Prepared record is being written.
    Promising(Prepared),
    /// The branch is in doubt.
    Prepared(Prepared),
    /// The resource manager commits.
    Committing(Prepared),
    /// The resource manager releases its locks.
    Aborting {
        /// The redo data of the locks.
        redo: Bytes,
        /// The reason for the No to a late Prepare.
        reason: Reason,
    },
    /// The Committed record is being written.
    Recording {
        /// Hash of the committed request.
        request_hash: RequestHash,
    },
    /// The branch has ended.
    Finished(Finish),
}

/// The name of the phase.
impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "Unknown",
            Self::Joining { .. } => "Joining",
            Self::Joined { .. } => "Joined",
            Self::Interrupted { .. } => "Interrupted",
            Self::Preparing(_) => "Preparing",
            Self::Cancelling => "Cancelling",
            Self::Promising(_) => "Promising",
            Self::Prepared(_) => "Prepared",
            Self::Committing(_) => "Committing",
            Self::Aborting { .. } => "Aborting",
            Self::Recording { .. } => "Recording",
            Self::Finished(Finish::Committed { .. }) => "Committed",
            Self::Finished(Finish::Aborted { .. }) => "Aborted",
            Self::Finished(Finish::ReadOnly { .. }) => "ReadOnly",
        })
    }
}
