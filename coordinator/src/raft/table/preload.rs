//! Fills a table without the log, for the benchmark of retention.

use unanimo_core::table::{DecisionRecord, KeyBinding, KeySlot};
use unanimo_proto::storage::{encode_binding, encode_decision_record};
use unanimo_table::{Batch, TableError};

use super::layout::{binding_key, put_binding, put_record};
use crate::raft::Replica;

const CHANGES_PER_BATCH: usize = 1024;

impl Replica {
    pub(crate) fn preload(
        &self,
        transactions: &mut dyn Iterator<Item = (KeySlot, KeyBinding, DecisionRecord)>,
    ) -> Result<(), TableError> {
        let table = self.shared.storage.machine().table();
        let mut batch = Batch::new();
        for (slot, binding, record) in transactions {
            let transaction = binding.transaction;
            put_binding(
                &mut batch,
                binding_key(&slot),
                encode_binding(&binding),
                transaction,
            );
            put_record(&mut batch, transaction, encode_decision_record(&record), &record);
            if batch.len() >= CHANGES_PER_BATCH {
                table.apply(std::mem::take(&mut batch))?;
            }
        }
        table.apply(batch)
    }
}
