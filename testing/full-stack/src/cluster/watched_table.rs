//! A node's decision table, which reports each change to the checks before it applies it.
//!
//! The layout is the coordinator's: see `coordinator/src/raft/table/layout.rs`.

use std::error::Error;
use std::sync::Arc;

use unanimo_core::TransactionId;
use unanimo_proto::storage::{decode_binding, decode_decision_record, decode_horizon};
use unanimo_table::{Batch, Entry, Table, TableError};

use super::key_ledger::KeyLedger;
use crate::environment::failure::FailingTable;

/// The key of the horizon: cluster time and watermark.
pub(crate) const HORIZON: &[u8] = b"h";
/// The key that exists while a snapshot replaces the contents.
const INSTALLING: &[u8] = b"m/installing";

pub(super) struct WatchedTable {
    pub(super) node: Arc<str>,
    pub(super) table: FailingTable,
    pub(super) keys: KeyLedger,
}

impl WatchedTable {
    /// A batch may have the changes of several log entries, in any order. So decisions are checked against the
    /// horizon before the batch, and whatever the horizon permits against the one after it.
    fn observe(&self, batch: &Batch) -> Result<(), Box<dyn Error>> {
        let decided = self.keys.ledger().decided();
        for (key, value) in batch.changes() {
            if let ([b'd', ..], Some(value)) = (key, value) {
                decided.apply(
                    &self.node,
                    transaction_of(key)?,
                    decode_decision_record(value)?.decision,
                );
            }
        }
        for (key, value) in batch.changes() {
            match (key, value) {
                (HORIZON, Some(value)) => decided.retention().advance(decode_horizon(value)?),
                ([b'r', name @ ..], Some(_)) => decided.note_registered(str::from_utf8(name)?),
                _ => {}
            }
        }
        for (key, value) in batch.changes() {
            if let ([b'd', ..], None) = (key, value)
                && self.table.table.get(INSTALLING).is_ok_and(|mark| mark.is_none())
            {
                decided.forget(transaction_of(key)?);
            }
        }
        for (key, value) in batch.changes() {
            if let Some((key, binding)) = value.and_then(|value| binding_in(key, value)) {
                self.keys
                    .bind(&self.node, str::from_utf8(key)?, decode_binding(&binding)?);
            }
        }
        Ok(())
    }
}

impl Table for WatchedTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.table.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        if let Err(error) = self.observe(&batch) {
            let what = format!("{} applied an unreadable change: {error}", self.node);
            self.table.failure.notes.record_violation("unreadable", what);
        }
        self.table.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.table.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.table.checkpoint()
    }
}

/// The transaction in a decision record's key.
pub(crate) fn transaction_of(key: &[u8]) -> Result<TransactionId, Box<dyn Error>> {
    let bits: [u8; 16] = key[1..].try_into()?;
    Ok(TransactionId::from_u128(u128::from_be_bytes(bits))?)
}

/// The idempotency key and the encoded binding in an entry, if it has one. A node stores a binding under its
/// key, or without the transaction in its `t` entry, depending on the cluster's level at that time.
pub(crate) fn binding_in<'a>(key: &'a [u8], value: &[u8]) -> Option<(&'a [u8], Vec<u8>)> {
    match key {
        [b'k', key @ ..] => Some((key, value.to_vec())),
        [b't', rest @ ..] if !value.is_empty() => {
            let (transaction, key) = rest.split_at_checked(16)?;
            Some((key, [&[0x0A, 16], transaction, value].concat()))
        }
        _ => None,
    }
}
