//! Replaces the contents of a table by a snapshot.
//!
//! The first batch sets the `INSTALLING` marker; the last one removes it and updates the applied position.
//! After a crash in between, the marker shows that the installation has to be restarted; the snapshot is
//! durable before the first batch. A record that is in both the table and the snapshot stays present
//! throughout the installation, so a readable decision stays readable.
//!
//! The snapshot has the bindings in the order of their keys, and the table needs them in the order of their
//! transactions. They are written last, in [passes](crate::raft::table::sort_passes) over the snapshot.

use std::io;

use unanimo_proto::storage::{decode_binding, decode_decision_record};
use unanimo_table::{Batch, Table, TableError};

use super::file::Pair;
use super::store::SnapshotFile;
use crate::raft::table::key_index::split;
use crate::raft::table::layout::{
    APPLIED, AUDIT, BINDINGS, HORIZON, INSTALLING, KEYS_BY_TRANSACTION, RECORDS, REGISTRATIONS, REVOKED,
    ReadTableError, UNENDED, bound_key, for_each_entry, put_binding, put_record, remove_binding,
    transaction_of, unended_key,
};
use crate::raft::table::sort_passes::{Pass, SMALL_VALUE_BYTES, sort_in_passes};

/// A batch is applied once its changes add up to this.
const BATCH_BYTES: usize = 1024 * 1024;
const PAGE: usize = 512;

/// Installs the snapshot durably.
pub(in crate::raft) fn install(table: &dyn Table, snapshot: &SnapshotFile) -> io::Result<()> {
    let mut changes = Changes::begin(table)?;
    let mut reader = snapshot.read()?;
    let mut from: Vec<u8> = RECORDS.0.to_vec();
    while let Some(pairs) = reader.next_pairs()? {
        let Some((last, _)) = pairs.last() else { continue };
        let until = [last, [0].as_slice()].concat();
        changes.remove_missing(&from, &until, &pairs)?;
        for (key, value) in pairs {
            if !key.starts_with(BINDINGS.0) || value.len() > SMALL_VALUE_BYTES {
                changes.put(key, value)?;
            }
        }
        from = until;
    }
    changes.remove_missing(&from, AUDIT.1, &[])?;
    let read = |pass: &mut Pass| offer_bindings(snapshot, pass);
    sort_in_passes(KEYS_BY_TRANSACTION, read, |pass| changes.replace_bindings(pass))?;
    changes.batch.put(APPLIED, snapshot.state().encode());
    changes.end()
}

/// Offers the bindings of the snapshot under their `t` keys.
fn offer_bindings(snapshot: &SnapshotFile, pass: &mut Pass) -> io::Result<()> {
    let mut reader = snapshot.read()?;
    while let Some(pairs) = reader.next_pairs()? {
        for (key, value) in pairs {
            if let Some(slot) = key.strip_prefix(BINDINGS.0) {
                let binding = decode_binding(&value).map_err(io::Error::other)?;
                pass.offer(&bound_key(binding.transaction, slot), || Some(value));
            }
        }
    }
    Ok(())
}

/// The `k` key of a `t` key.
fn binding_key_of(bound: &[u8]) -> Vec<u8> {
    [BINDINGS.0, split(bound).map_or(&[], |(_, slot)| slot)].concat()
}

/// Removes everything from a table.
pub(in crate::raft) fn wipe(table: &dyn Table) -> Result<(), TableError> {
    for (from, until) in [
        RECORDS,
        HORIZON,
        BINDINGS,
        KEYS_BY_TRANSACTION,
        REVOKED,
        REGISTRATIONS,
        AUDIT,
        UNENDED,
    ] {
        loop {
            let page = table.scan(from, Some(until), PAGE)?;
            if page.is_empty() {
                break;
            }
            let mut batch = Batch::new();
            for (key, _) in page {
                batch.remove(key);
            }
            table.apply(batch)?;
        }
    }
    let mut last = Batch::new();
    last.remove(APPLIED).remove(INSTALLING);
    table.apply(last)
}

/// Applies the changes to the table in batches.
struct Changes<'a> {
    table: &'a dyn Table,
    batch: Batch,
    bytes: usize,
}

impl<'a> Changes<'a> {
    fn begin(table: &'a dyn Table) -> io::Result<Self> {
        let mut batch = Batch::new();
        batch.put(INSTALLING, Vec::new());
        table.apply(batch).map_err(io::Error::other)?;
        Ok(Self {
            table,
            // Like the batches of entries, so that each value that a replica has applied can be installed.
            batch: Batch::unlimited(),
            bytes: 0,
        })
    }

    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.bytes += 2 * key.len() + value.len();
        if key.starts_with(RECORDS.0) {
            let transaction = transaction_of(&key).map_err(io::Error::other)?;
            let record = decode_decision_record(&value).map_err(io::Error::other)?;
            put_record(&mut self.batch, transaction, value, &record);
        } else if key.starts_with(BINDINGS.0) {
            let binding = decode_binding(&value).map_err(io::Error::other)?;
            // The table may bind this key to another transaction.
            self.remove_binding(&key)?;
            put_binding(&mut self.batch, key, value, binding.transaction);
        } else {
            self.batch.put(key, value);
        }
        Ok(self.flush_if_large()?)
    }

    /// Makes the bindings of a range of transactions equal to the snapshot's, whose large ones are written
    /// already. Each step reads the table, so the one before is flushed.
    fn replace_bindings(&mut self, pass: Pass) -> io::Result<()> {
        self.flush()?;
        for_each_entry(self.table, (&pass.from, &pass.until), |bound, _| {
            if pass.items.binary_search_by(|(kept, _)| kept.cmp(&bound)).is_err() {
                self.bytes += 2 * bound.len();
                self.batch.remove(binding_key_of(&bound)).remove(bound);
            }
            self.flush_if_large()
        })?;
        self.flush()?;
        for (bound, small) in pass.items {
            if let Some(value) = small {
                self.put(binding_key_of(&bound), value)?;
            }
        }
        Ok(())
    }

    /// Removes the table's keys in `from..until` that are not in `kept`, which is sorted. Leaves out bindings.
    fn remove_missing(&mut self, from: &[u8], until: &[u8], kept: &[Pair]) -> io::Result<()> {
        for_each_entry(
            self.table,
            (from, until),
            |key, _| -> Result<(), ReadTableError> {
                let belongs = [RECORDS, REVOKED, REGISTRATIONS, AUDIT]
                    .iter()
                    .any(|(prefix, _)| key.starts_with(prefix));
                if !belongs || kept.binary_search_by(|(kept, _)| kept.cmp(&key)).is_ok() {
                    return Ok(());
                }
                self.bytes += 2 * key.len();
                if key.starts_with(RECORDS.0) {
                    self.batch.remove(unended_key(transaction_of(&key)?));
                }
                self.batch.remove(key);
                self.flush_if_large()
            },
        )
        .map_err(io::Error::other)
    }

    /// Removes a key of [`BINDINGS`] and its index entry.
    fn remove_binding(&mut self, key: &[u8]) -> io::Result<()> {
        if let Some(value) = self.table.get(key).map_err(io::Error::other)? {
            let binding = decode_binding(&value).map_err(io::Error::other)?;
            remove_binding(&mut self.batch, key.to_vec(), binding.transaction);
        }
        Ok(())
    }

    fn flush_if_large(&mut self) -> Result<(), ReadTableError> {
        if self.bytes < BATCH_BYTES {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), ReadTableError> {
        self.bytes = 0;
        Ok(self
            .table
            .apply(std::mem::replace(&mut self.batch, Batch::unlimited()))?)
    }

    fn end(mut self) -> io::Result<()> {
        self.batch.remove(INSTALLING);
        self.table.apply(self.batch).map_err(io::Error::other)?;
        self.table.checkpoint().map_err(io::Error::other)
    }
}
