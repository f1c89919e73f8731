//! A resource manager: it takes holds, commits durably and idempotently, and loses its holds in a crash. The
//! caller of the driver chooses its answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use unanimo_core::participant::must_apply;
use unanimo_core::{Operation, Resolution, TransactionId};

/// Work for a resource manager.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Work {
    /// An operation, and the vote on it.
    Prepare(Operation),
    /// An operation of an interactive transaction.
    Join(Operation),
    /// A further operation of a transaction that has holds.
    Extend(Operation),
    /// The vote on joined work with this redo data.
    Vote(Bytes),
    /// The commit of this redo data.
    Commit(Bytes),
    Abort,
}

impl Work {
    /// Whether the work applies a decision. All other work ends with a [`Resolution`].
    pub(crate) fn is_decided(&self) -> bool {
        matches!(self, Self::Commit(_) | Self::Abort)
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Prepare(_) | Self::Join(_) => "prepare",
            Self::Extend(_) => "extend",
            Self::Vote(_) => "vote on",
            Self::Commit(_) => "commit",
            Self::Abort => "abort",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkResult {
    Resolved(Resolution),
    /// The effect was applied.
    Committed,
    /// The effect had been applied before; nothing was changed.
    CommittedBefore,
    Released,
}

impl fmt::Display for WorkResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resolved(Resolution::Yes { .. }) => f.write_str("Yes"),
            Self::Resolved(Resolution::ReadOnly) => f.write_str("ReadOnly"),
            Self::Resolved(Resolution::No { reason }) => write!(f, "No({reason})"),
            Self::Resolved(Resolution::NoWithLocks { reason, .. }) => write!(f, "No({reason}), with holds"),
            Self::Resolved(Resolution::Promised(_) | Resolution::Committed { .. }) => {
                f.write_str("done by another process")
            }
            Self::Committed => f.write_str("done"),
            Self::CommittedBefore => f.write_str("was done before"),
            Self::Released => f.write_str("holds nothing"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Resource {
    /// The running work, oldest first. Volatile.
    pub(crate) working: Vec<(TransactionId, Work)>,
    /// The transactions with holds. Volatile.
    pub(crate) holds: BTreeSet<TransactionId>,
    /// The commits that are visible, and await their forced write. Volatile.
    pub(crate) visible: BTreeSet<TransactionId>,
    /// How often the effect of each committed transaction was applied.
    pub(crate) committed: BTreeMap<TransactionId, u8>,
    /// The promises that an administrator has rolled back.
    pub(crate) rolled_back: BTreeSet<TransactionId>,
}

impl Resource {
    pub(crate) fn has_committed(&self, id: TransactionId) -> bool {
        self.committed.contains_key(&id)
    }

    /// An administrator rolls a promise back, which its branch does not notice.
    pub(crate) fn roll_back_by_hand(&mut self, id: TransactionId) {
        self.holds.remove(&id);
        self.rolled_back.insert(id);
    }

    pub(super) fn finish(
        &mut self,
        id: TransactionId,
        work: &Work,
        answer: Option<Resolution>,
    ) -> WorkResult {
        if !work.is_decided() {
            let answer = answer.expect("the caller answers operations and votes");
            if let Resolution::Yes { .. } | Resolution::NoWithLocks { .. } = answer {
                self.holds.insert(id);
            } else if !matches!(work, Work::Extend(_)) {
                // A further operation keeps the earlier holds, whatever its answer.
                self.holds.remove(&id);
            }
            return WorkResult::Resolved(answer);
        }
        self.holds.remove(&id);
        self.visible.remove(&id);
        if *work == Work::Abort {
            WorkResult::Released
        } else if must_apply(self.has_committed(id)) {
            *self.committed.entry(id).or_default() += 1;
            WorkResult::Committed
        } else {
            WorkResult::CommittedBefore
        }
    }

    pub(super) fn crash(&mut self) {
        self.working.clear();
        self.holds.clear();
        self.visible.clear();
    }
}
