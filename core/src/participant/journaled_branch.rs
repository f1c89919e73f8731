//! The state of a transaction in a shared journal, and what a process that has run the operation concludes
//! from it.
//!
//! A repeated operation may fail because of its own committed effects. So a process votes No or ReadOnly only
//! after it has read the journal: a cluster that replaces a lost one takes these votes as proof that the
//! member has not committed.

use crate::Reason;
use crate::{RequestHash, Resolution, SharedPromise, Timestamp, Vote};

/// The state of a transaction in a shared journal, as one read has found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournaledBranch {
    /// The transaction has no promise, and no process works on it.
    Nothing,
    /// The transaction is closed. If it was committed, the journal has forgotten that.
    Closed,
    /// A newer software version has promised the transaction, and has to finish it.
    Unreadable,
    /// A process has work for the transaction, and has not promised it.
    Held {
        /// The address of that process, unless it is the reader, or dead.
        by: Option<String>,
    },
    /// The transaction is promised, and not decided.
    Promised(SharedPromise),
    /// The transaction is committed.
    Committed {
        /// Hash of the committed request.
        request_hash: RequestHash,
    },
    /// The record exists, but the database has no prepared work for it: the branch never voted Yes, or its
    /// promise is lost.
    Unprepared(SharedPromise),
}

impl JournaledBranch {
    /// Whether the journal would refuse a new promise.
    pub(crate) fn precludes_promise(&self) -> bool {
        match self {
            Self::Promised(_) | Self::Unreadable | Self::Committed { .. } | Self::Closed => true,
            Self::Nothing | Self::Held { .. } | Self::Unprepared(_) => false,
        }
    }

    /// The resolution of a branch that holds nothing here, if any process has promised, committed or closed
    /// the transaction.
    pub fn into_resolution(self) -> Option<Resolution> {
        match self {
            Self::Promised(promise) => Some(Resolution::Promised(Box::new(promise))),
            Self::Committed { request_hash } => Some(Resolution::Committed { request_hash }),
            Self::Closed => Some(Resolution::No {
                reason: Reason::closed(),
            }),
            Self::Nothing | Self::Unreadable | Self::Held { .. } | Self::Unprepared(_) => None,
        }
    }

    /// The resolution of a branch whose attempt to promise has ended with `own`. A promise or commit in the
    /// journal takes precedence: the failed attempt may have written it, and another process may have voted
    /// Yes since.
    pub fn overrule(self, own: Resolution) -> Resolution {
        match self {
            // A branch with locks still has to release them.
            Self::Closed => own,
            found => found.into_resolution().unwrap_or(own),
        }
    }

    /// Whether a No has to wait, because another process may be writing its promise.
    pub fn defers_no(&self, now: Timestamp, deadline: Timestamp) -> bool {
        matches!(self, Self::Held { by: Some(_) }) && now < deadline
    }

    /// Whether the journal shows a Commit as applied, so that a process that has set it aside may retry it.
    pub fn shows_commit(&self) -> bool {
        matches!(self, Self::Committed { .. })
    }

    /// As [`shows_commit`](Self::shows_commit), for an Abort.
    pub fn shows_abort(&self) -> bool {
        matches!(self, Self::Nothing | Self::Closed)
    }
}

/// The resolution of a branch for which another process, the holder, has voted. No process promises a branch
/// that another has refused. None after a Yes: the promise has to be read from the journal.
pub fn follow_holder(vote: Vote) -> Option<Resolution> {
    match vote {
        Vote::No { reason } => Some(Resolution::No { reason }),
        Vote::ReadOnly => Some(Resolution::ReadOnly),
        Vote::Yes | Vote::YesWith(_) => None,
    }
}
