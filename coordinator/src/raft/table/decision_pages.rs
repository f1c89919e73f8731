//! Pages of decided transactions.

use unanimo_core::TransactionId;
use unanimo_core::table::DecisionRecord;
use unanimo_proto::storage::decode_decision_record;
use unanimo_table::Table;

use super::layout::{RECORDS, ReadTableError, record_key, transaction_of};

/// One page of a scan over the decision records.
pub(crate) struct DecidedPage {
    /// The next page starts after this transaction.
    pub(crate) last: TransactionId,
    /// The selected transactions, by id.
    pub(crate) selected: Vec<(TransactionId, DecisionRecord)>,
}

/// Scans up to `limit` decided transactions after `after`, and filters them with `selects`. None at the end.
pub(in crate::raft) fn scan_decided(
    table: &dyn Table,
    after: Option<TransactionId>,
    limit: usize,
    selects: impl Fn(&DecisionRecord) -> bool,
) -> Result<Option<DecidedPage>, ReadTableError> {
    let from = match after {
        Some(after) => [record_key(after).as_slice(), &[0]].concat(),
        None => RECORDS.0.to_vec(),
    };
    let (mut last, mut selected) = (None, Vec::new());
    for (key, value) in table.scan(&from, Some(RECORDS.1), limit)? {
        let transaction = transaction_of(&key)?;
        let record = decode_decision_record(&value)?;
        if selects(&record) {
            selected.push((transaction, record));
        }
        last = Some(transaction);
    }
    Ok(last.map(|last| DecidedPage { last, selected }))
}
