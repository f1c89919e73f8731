//! A participant's journal: records are durable after a sync, and a crash keeps any prefix of the unsynced
//! records.

use unanimo_core::{Position, Record};

/// A journal: a durable prefix of records, followed by an unsynced tail.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    records: Vec<Record>,
    durable: usize,
}

impl Journal {
    /// Appends a record without a sync.
    pub(crate) fn append(&mut self, record: Record) -> Position {
        self.records.push(record);
        Position(self.records.len() as u64)
    }

    /// The records that survive a crash in which no unsynced record reaches the disk.
    pub(crate) fn durable(&self) -> &[Record] {
        &self.records[..self.durable]
    }

    /// The records that a crash may lose.
    pub(crate) fn tail(&self) -> &[Record] {
        &self.records[self.durable..]
    }

    /// Makes all records durable, and returns the new ones.
    pub(crate) fn sync(&mut self) -> Vec<Record> {
        let synced = self.tail().to_vec();
        self.durable = self.records.len();
        synced
    }

    /// Loses the records that are not synced, except the first `keep`. Returns the kept and the lost ones.
    pub(crate) fn crash(&mut self, keep: usize) -> (Vec<Record>, Vec<Record>) {
        let keep = keep.min(self.tail().len());
        let lost = self.records.split_off(self.durable + keep);
        let kept = self.tail().to_vec();
        self.durable = self.records.len();
        (kept, lost)
    }

    /// Replaces the disk by an old copy of it.
    pub(crate) fn restore_old_copy(&mut self, records: usize) {
        self.records.truncate(records);
        self.durable = self.records.len();
    }

    pub(crate) fn end(&self) -> Position {
        Position(self.records.len() as u64)
    }
}
