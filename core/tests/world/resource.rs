//! A resource manager for the protocol: it takes holds, commits durably and idempotently, and loses its holds
//! in a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use unanimo_core::{Operation, Resolution, TransactionId};

use super::names::transaction_name;

/// Work for a resource manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// An operation, and the vote on it.
    Prepare(TransactionId, Operation),
    /// An operation of an interactive transaction.
    Join(TransactionId, Operation),
    /// A further operation of a transaction that has holds.
    Extend(TransactionId, Operation),
    /// The vote on joined work with this redo data.
    Vote(TransactionId, Bytes),
    Commit(TransactionId),
    Abort(TransactionId),
}

impl Work {
    pub(crate) fn transaction(&self) -> TransactionId {
        match self {
            Self::Prepare(transaction, _)
            | Self::Join(transaction, _)
            | Self::Extend(transaction, _)
            | Self::Vote(transaction, _)
            | Self::Commit(transaction)
            | Self::Abort(transaction) => *transaction,
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self {
            Self::Prepare(..) | Self::Join(..) => "prepare",
            Self::Extend(..) => "extend",
            Self::Vote(..) => "vote on",
            Self::Commit(_) => "commit",
            Self::Abort(_) => "abort",
        };
        write!(f, "{verb} {}", transaction_name(self.transaction()))
    }
}

/// The result of a piece of work.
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

/// One resource manager.
///
/// An operation's text dictates the answer: `yes`, `read` (read-only) or `no`. `no|yes` is refused the first
/// time and promised the second, as if the resource manager's state had changed. `unfit` and `idle` take
/// holds like `yes`, but the vote is then No for `unfit` and ReadOnly for `idle`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resource {
    holds: BTreeSet<TransactionId>,
    committed: BTreeSet<TransactionId>,
    /// How many operations of each transaction were answered. Selects the next answer of `no|yes`.
    answered: BTreeMap<TransactionId, usize>,
    working: Vec<Work>,
}

impl Resource {
    /// The transactions with holds. Volatile.
    pub(crate) fn holds(&self) -> &BTreeSet<TransactionId> {
        &self.holds
    }

    /// The committed transactions. Durable.
    pub(crate) fn committed(&self) -> &BTreeSet<TransactionId> {
        &self.committed
    }

    /// The running work, oldest first.
    pub(crate) fn working(&self) -> &[Work] {
        &self.working
    }

    /// Starts a piece of work. A first operation takes the holds.
    pub(crate) fn start(&mut self, work: Work) {
        if let Work::Prepare(transaction, _) | Work::Join(transaction, _) = &work {
            self.holds.insert(*transaction);
        }
        self.working.push(work);
    }

    /// Finishes one piece of work.
    pub(crate) fn finish(&mut self, index: usize) -> (Work, WorkResult) {
        let work = self.working.remove(index);
        let finished = match &work {
            Work::Prepare(transaction, operation) => {
                WorkResult::Resolved(match self.begin(*transaction, operation) {
                    Resolution::Yes { redo, .. } => self.vote(*transaction, &redo),
                    without_holds => without_holds,
                })
            }
            Work::Join(transaction, operation) => WorkResult::Resolved(self.begin(*transaction, operation)),
            // Earlier holds are kept regardless of the answer.
            Work::Extend(transaction, operation) => {
                WorkResult::Resolved(self.resolve(*transaction, operation))
            }
            Work::Vote(transaction, redo) => WorkResult::Resolved(self.vote(*transaction, redo)),
            Work::Commit(transaction) => {
                self.holds.remove(transaction);
                if self.committed.insert(*transaction) {
                    WorkResult::Committed
                } else {
                    WorkResult::CommittedBefore
                }
            }
            Work::Abort(transaction) => {
                self.holds.remove(transaction);
                WorkResult::Released
            }
        };
        (work, finished)
    }

    /// The answer to an operation of a transaction without earlier holds. Any answer but Yes releases the
    /// holds.
    fn begin(&mut self, transaction: TransactionId, operation: &Operation) -> Resolution {
        let resolution = self.resolve(transaction, operation);
        if !matches!(resolution, Resolution::Yes { .. }) {
            self.holds.remove(&transaction);
        }
        resolution
    }

    fn vote(&mut self, transaction: TransactionId, redo: &Bytes) -> Resolution {
        let redo = redo.clone();
        match &redo[..] {
            b"unfit" => Resolution::NoWithLocks {
                reason: "unfit".into(),
                redo,
            },
            b"idle" => {
                self.holds.remove(&transaction);
                Resolution::ReadOnly
            }
            _ => Resolution::Yes { redo, result: None },
        }
    }

    fn resolve(&mut self, transaction: TransactionId, operation: &Operation) -> Resolution {
        let text = String::from_utf8_lossy(operation.as_bytes()).into_owned();
        let answers: Vec<&str> = text.split('|').collect();
        let times = self.answered.entry(transaction).or_default();
        let answer = answers[(*times).min(answers.len() - 1)];
        *times += 1;
        match answer {
            "yes" | "unfit" | "idle" => Resolution::Yes {
                redo: Bytes::from(text.clone().into_bytes()),
                result: None,
            },
            "read" => Resolution::ReadOnly,
            "no" => Resolution::No {
                reason: "refused".into(),
            },
            other => panic!("unknown operation {other:?}"),
        }
    }

    /// Restores the holds of a promise at recovery.
    pub(crate) fn restore(&mut self, transaction: TransactionId) {
        self.holds.insert(transaction);
    }

    /// Loses the holds and the running work.
    pub(crate) fn crash(&mut self) {
        self.holds.clear();
        self.working.clear();
    }
}
