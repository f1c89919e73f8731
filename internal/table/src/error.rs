//! The errors of a table. The first failed write is final (R10).

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

/// Why a table refused a call or failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// A key, a value or a batch exceeds its limit. Nothing was changed.
    #[error("a {part} of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The part that is too large.
        part: Part,
        /// Size of that part, in bytes.
        bytes: usize,
        /// The maximum for that part, in bytes.
        limit: usize,
    },

    /// The empty key is reserved for the table itself. Nothing was changed.
    #[error("the empty key is reserved")]
    EmptyKey,

    /// A read, a write or a checkpoint has failed, in this call or an earlier one. It is unknown what is on
    /// disk, so the table refuses every later call: the process must stop, and open the table again.
    #[error("the {table} table failed to {operation} and refuses every later call: {reason}")]
    Failed {
        /// The name of the table.
        table: &'static str,
        /// The operation that failed first.
        operation: &'static str,
        /// The error of that operation.
        reason: Arc<str>,
    },

    /// The checkpointer was closed before the checkpoint. It is unknown whether the changes are durable.
    #[error("the checkpointer is closed")]
    Closed,

    /// Another process, or another table of this process, has the directory open. The directory was not
    /// changed.
    #[error("the directory {} is in use by another process, or by another table in this process", directory.display())]
    Locked {
        /// The directory of the table.
        directory: PathBuf,
    },

    /// The directory contains another table. It was not changed.
    #[error(
        "the directory {} holds the {found}, but the {expected} was requested: check the configured paths",
        directory.display()
    )]
    OtherTable {
        /// The directory of the table.
        directory: PathBuf,
        /// The requested name and format.
        expected: String,
        /// The name and format on disk.
        found: String,
    },

    /// The directory contains a file that does not belong to a table. It was not changed.
    #[error("the directory {} is not a table: it contains {entry:?}", directory.display())]
    NotATable {
        /// The directory that was to be opened.
        directory: PathBuf,
        /// One of the files that do not belong to a table.
        entry: String,
    },

    /// A system call failed while the table was being opened. This does not mean that the contents are
    /// damaged. They are still in place, unless the opening had already found damage and set them aside.
    #[error("cannot {operation} {}: {reason}", path.display())]
    Open {
        /// The verb that follows "cannot" in the message.
        operation: &'static str,
        /// The file or directory of the operation.
        path: PathBuf,
        /// The error of the operating system.
        reason: Arc<str>,
    },
}

impl TableError {
    /// True only if the call has certainly changed nothing, and never will.
    pub fn is_definite(&self) -> bool {
        match self {
            Self::TooLarge { .. } | Self::EmptyKey | Self::Locked { .. } => true,
            Self::OtherTable { .. } | Self::NotATable { .. } => true,
            Self::Failed { .. } | Self::Closed | Self::Open { .. } => false,
        }
    }

    pub(crate) fn open(operation: &'static str, path: impl Into<PathBuf>, reason: impl fmt::Display) -> Self {
        Self::Open {
            operation,
            path: path.into(),
            reason: reason.to_string().into(),
        }
    }
}

/// The part to which a limit applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// A key: [`MAX_KEY_BYTES`](crate::MAX_KEY_BYTES).
    Key,
    /// A value: [`MAX_VALUE_BYTES`](crate::MAX_VALUE_BYTES).
    Value,
    /// A batch: [`MAX_BATCH_BYTES`](crate::MAX_BATCH_BYTES).
    Batch,
}

impl Part {
    pub(crate) fn check(self, bytes: usize, limit: usize) -> Result<(), TableError> {
        if bytes > limit {
            Err(TableError::TooLarge {
                part: self,
                bytes,
                limit,
            })
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
            Self::Batch => "batch",
        })
    }
}

/// The first error of a table, which every later call returns. After a failed write or sync the pages in
/// memory may differ from those on disk, so a read could return changes that a restart loses.
#[derive(Debug)]
pub(crate) struct FailStop {
    table: &'static str,
    first: OnceLock<TableError>,
}

impl FailStop {
    pub(crate) fn new(table: &'static str) -> Self {
        Self {
            table,
            first: OnceLock::new(),
        }
    }

    /// Returns the first error if the table has failed.
    pub(crate) fn check(&self) -> Result<(), TableError> {
        self.first.get().cloned().map_or(Ok(()), Err)
    }

    /// Records the error unless there was an earlier one, and returns the first.
    pub(crate) fn fail(&self, operation: &'static str, reason: impl fmt::Display) -> TableError {
        let table = self.table;
        self.first
            .get_or_init(|| {
                tracing::error!(table, operation, %reason, "table failed; every later call is refused");
                TableError::Failed {
                    table,
                    operation,
                    reason: reason.to_string().into(),
                }
            })
            .clone()
    }
}
