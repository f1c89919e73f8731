//! Entries that the leader may delete: records of closed transactions, and idempotency keys whose transaction
//! is forgotten.

use unanimo_core::TransactionId;
use unanimo_core::table::{KeySlot, Settings};
use unanimo_proto::storage::decode_decision_record;
use unanimo_table::Table;

use super::layout::{
    KEYS_BY_TRANSACTION, RECORDS, ReadTableError, bound_key, horizon, record, record_key, slot_of,
    transaction_of,
};

/// One page of a scan over records or idempotency keys of closed transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClosedPage<Cursor, Item> {
    /// The next page starts after this entry.
    pub(crate) last: Cursor,
    /// Number of entries that have to be kept.
    pub(crate) kept: usize,
    /// Entries that may be removed.
    pub(crate) expired: Vec<Item>,
}

pub(crate) type ClosedRecords = ClosedPage<TransactionId, TransactionId>;
/// Idempotency keys with their transactions. The cursor is a key of [`KEYS_BY_TRANSACTION`].
pub(crate) type ClosedKeys = ClosedPage<Vec<u8>, (KeySlot, TransactionId)>;

/// Finds expired idempotency keys among the first `limit` keys of closed transactions after `after`. None at
/// the end.
pub(in crate::raft) fn scan_expired_keys(
    table: &dyn Table,
    after: Option<Vec<u8>>,
    limit: usize,
) -> Result<Option<ClosedKeys>, ReadTableError> {
    let until = bound_key(horizon(table)?.watermark, &[]);
    let from = after.map_or_else(
        || KEYS_BY_TRANSACTION.0.to_vec(),
        |after| [after.as_slice(), &[0]].concat(),
    );
    let (mut expired, mut kept) = (Vec::new(), 0);
    let mut last = None;
    for (bound, _) in table.scan(&from, Some(&until), limit)? {
        let (transaction, slot) = bound.split_at(17.min(bound.len()));
        let transaction = transaction_of(transaction)?;
        if record(table, transaction)?.is_none() {
            expired.push((slot_of(slot)?, transaction));
        } else {
            kept += 1;
        }
        last = Some(bound);
    }
    Ok(last.map(|last| ClosedPage { last, kept, expired }))
}

/// Finds records to forget among the first `limit` closed transactions after `after`. None at the end.
pub(in crate::raft) fn scan_expired_records(
    table: &dyn Table,
    settings: Option<Settings>,
    after: Option<TransactionId>,
    limit: usize,
) -> Result<Option<ClosedRecords>, ReadTableError> {
    let horizon = horizon(table)?;
    let until = record_key(horizon.watermark);
    let from = match after {
        Some(after) => [record_key(after).as_slice(), &[0]].concat(),
        None => RECORDS.0.to_vec(),
    };
    let (mut expired, mut kept) = (Vec::new(), 0);
    let mut last = None;
    for (key, value) in table.scan(&from, Some(&until), limit)? {
        let transaction = transaction_of(&key)?;
        if decode_decision_record(&value)?.may_be_forgotten(transaction, horizon, settings) {
            expired.push(transaction);
        } else {
            kept += 1;
        }
        last = Some(transaction);
    }
    Ok(last.map(|last| ClosedPage { last, kept, expired }))
}
