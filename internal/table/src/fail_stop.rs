//! The first error of a table is final (R10).

use std::fmt;
use std::sync::OnceLock;

use crate::TableError;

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
