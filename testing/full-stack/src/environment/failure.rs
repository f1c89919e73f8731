//! Injected storage failures, after which a process has to fail stop (R10).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_table::{Batch, Entry, MemoryTable, Table, TableError};

use crate::notes::Notes;

/// The parts of a machine's storage, which fail independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Raft's log, or a participant's journal.
    Journal,
    /// A coordinator's membership markers.
    Folder,
    Snapshots,
    /// The decision table, or the branch table.
    Table,
}

impl Part {
    /// The name of the coverage counter for this part's failures.
    fn counter(self) -> &'static str {
        match self {
            Self::Journal => "failed_sync_of_a_journal",
            Self::Folder => "failed_sync_of_a_folder",
            Self::Snapshots => "failed_sync_of_a_snapshot",
            Self::Table => "failed_write_of_a_table",
        }
    }
}

/// Whether a part of a machine has failed since the last restart. A clone is another handle.
#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) notes: Notes,
    pub(crate) host: Arc<str>,
    part: Part,
    since: Arc<Mutex<Option<Duration>>>,
}

impl Failure {
    pub(crate) fn new(notes: &Notes, host: &Arc<str>, part: Part) -> Self {
        Self {
            notes: notes.clone(),
            host: Arc::clone(host),
            part,
            since: Arc::default(),
        }
    }

    /// The time of the failure, if any.
    pub(crate) fn since(&self) -> Option<Duration> {
        *self.lock()
    }

    /// Clears the failure at a restart.
    pub(crate) fn forget(&self) {
        *self.lock() = None;
    }

    /// Records that the process has received the error.
    pub(crate) fn record_error(&self) {
        let mut since = self.lock();
        if since.is_none() {
            *since = Some(self.notes.now());
            self.notes.count(self.part.counter());
            self.notes
                .trace(&self.host, format!("receives an error from its {:?}", self.part));
        }
    }

    /// Reports a violation if the process continues to use a failed part, whose content is unknown (R10).
    pub(crate) fn check_untouched(&self, what: &str) {
        if let Some(since) = self.since() {
            let what = format!(
                "{} {what} on its {:?} after the failure at {since:?}",
                self.host, self.part
            );
            self.notes.record_violation("active_after_a_failure", what);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Duration>> {
        self.since.lock()
    }
}

/// A table that reports its injected failure to `failure`. After failing it refuses all calls.
#[derive(Clone)]
pub(crate) struct FailingTable {
    pub(crate) table: MemoryTable,
    pub(crate) failure: Failure,
}

impl FailingTable {
    fn note<T>(&self, result: Result<T, TableError>) -> Result<T, TableError> {
        if matches!(result, Err(TableError::Failed { .. })) {
            self.failure.record_error();
        }
        result
    }
}

impl Table for FailingTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.note(self.table.get(key))
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.note(self.table.apply(batch))
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.note(self.table.scan(from, until, limit))
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.note(self.table.checkpoint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_table_is_counted_once() {
        let notes = Notes::new(false);
        let failure = Failure::new(&notes, &"c1".into(), Part::Table);
        let table = FailingTable {
            table: MemoryTable::new(),
            failure: failure.clone(),
        };
        table.checkpoint().unwrap();
        assert_eq!(failure.since(), None);
        table.table.fail_next_checkpoint();
        assert!(table.checkpoint().is_err());
        assert!(table.get(b"key").is_err());
        assert_eq!(failure.since(), Some(Duration::ZERO));
        assert_eq!(notes.counters()["failed_write_of_a_table"], 1);
    }
}
