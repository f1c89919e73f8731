//! A participant's journal: records are durable after a sync, and a crash keeps any prefix of the unsynced
//! records.

use unanimo_core::participant::JournalState;
use unanimo_core::{Position, Record, RequestHash, TransactionId};

/// A journal: a durable prefix of records, followed by an unsynced tail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Journal {
    records: Vec<Record>,
    durable: usize,
}

impl Journal {
    /// Appends a record without a sync.
    pub(super) fn append(&mut self, record: Record) {
        self.records.push(record);
    }

    /// The records that survive every crash.
    pub(crate) fn durable(&self) -> &[Record] {
        &self.records[..self.durable]
    }

    /// The records that a crash may lose.
    pub(crate) fn tail(&self) -> &[Record] {
        &self.records[self.durable..]
    }

    /// The position of the last durable record.
    pub(crate) fn end(&self) -> Position {
        Position(self.durable as u64)
    }

    /// The durable records with their positions.
    pub(super) fn replay(&self) -> impl Iterator<Item = (Position, &Record)> {
        (1..).map(Position).zip(self.durable())
    }

    pub(crate) fn state(&self) -> JournalState {
        let mut state = JournalState::default();
        for (position, record) in self.replay() {
            state.apply(position, record);
        }
        state
    }

    /// The position of the durable promise for this request.
    pub(crate) fn promise(&self, id: TransactionId, request_hash: RequestHash) -> Option<Position> {
        self.replay().find_map(|(position, record)| match record {
            Record::Prepared(of, promise) if *of == id && promise.request_hash == request_hash => {
                Some(position)
            }
            _ => None,
        })
    }

    /// Whether the commit of this transaction is durable.
    pub(crate) fn has_committed(&self, id: TransactionId) -> bool {
        let mut records = self.durable().iter();
        records.any(|record| matches!(record, Record::Committed { transaction, .. } if *transaction == id))
    }

    /// Makes all records durable, and returns the new ones.
    pub(super) fn sync(&mut self) -> Vec<Record> {
        let synced = self.tail().to_vec();
        self.durable = self.records.len();
        synced
    }

    /// Loses the records that are not synced, except the first `keep`. Returns the kept and the lost ones.
    pub(super) fn crash(&mut self, keep: usize) -> (Vec<Record>, Vec<Record>) {
        let lost = self.records.split_off(self.durable + keep.min(self.tail().len()));
        (self.sync(), lost)
    }

    /// Replaces the disk by an old copy with that many records.
    pub(super) fn restore_old_copy(&mut self, records: usize) {
        self.records.truncate(records);
        self.durable = self.records.len();
    }

    /// Deletes the durable records of a transaction.
    pub(super) fn forget(&mut self, id: TransactionId) {
        let is_forgotten = |record: &mut Record| match record {
            Record::Prepared(transaction, _)
            | Record::Committed { transaction, .. }
            | Record::Aborted { transaction, .. } => *transaction == id,
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => false,
        };
        self.durable -= self.records.extract_if(..self.durable, is_forgotten).count();
    }
}
