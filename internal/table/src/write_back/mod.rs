//! A table that is changed in memory and written back in the background.

pub(crate) mod background_writer;
mod memtable;
mod read_cache;
mod state;

use std::fmt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::batch::check_key;
use crate::write_back::background_writer::BackgroundWriter;
use crate::write_back::state::{WriteBack, WriterAccess};
use crate::{Batch, Entry, MAX_BATCH_BYTES, Table, TableError};

/// The size at which a memtable is written back immediately: half of its limit, so that callers rarely wait
/// for space.
const WRITE_BACK_BYTES: usize = MAX_BATCH_BYTES / 2;

/// A write-back cache in front of a base table: changes are made in memory, and written to the base table in
/// the background. Changes, and reads of recent values, do not wait for the disk, and a value that is soon
/// overwritten is never written at all.
///
/// Consecutive batches are merged into a *memtable*, which is applied to the base table as one batch. So a
/// crash loses the latest batches, which were only in memory, but never splits a batch. This meets the
/// contract of `Table`. Memory is limited to two memtables of [`MAX_BATCH_BYTES`](crate::MAX_BATCH_BYTES),
/// the batch that is made from one of them, and a read cache of 4 MiB. If the memtables are full, callers
/// wait.
///
/// The [`BackgroundWriter`] writes back memtables that are large or old. Without the writer this happens only
/// when the memtable is full, at a [`checkpoint`](Table::checkpoint), and when the table is dropped.
///
/// After the first error of the base table every call returns that error (R10), even for keys in memory.
pub struct WriteBackTable {
    write_back: Arc<WriteBack>,
    /// Wakes the writer when the memtable is large. The writer ends when this sender is dropped.
    wake: SyncSender<()>,
    access: WriterAccess,
}

impl WriteBackTable {
    /// A table with the contents of `base`, and its writer. After this call only the new table may change
    /// `base`.
    pub fn new(base: Arc<dyn Table>) -> (Self, BackgroundWriter) {
        let write_back = Arc::new(WriteBack::new(base));
        let access = Arc::new(Mutex::new(Arc::downgrade(&write_back)));
        // One slot is enough, because a second wake-up before the writer runs has no effect.
        let (wake, woken) = sync_channel(1);
        let writer = BackgroundWriter::new(Arc::clone(&access), woken);
        let table = Self {
            write_back,
            wake,
            access,
        };
        (table, writer)
    }
}

impl Table for WriteBackTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        check_key(key)?;
        self.write_back.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        batch.check()?;
        if self.write_back.apply(batch)? >= WRITE_BACK_BYTES {
            // An error means that the writer already has a wake-up pending, or that there is no writer.
            let _ = self.wake.try_send(());
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.write_back.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.write_back.checkpoint()
    }
}

impl Drop for WriteBackTable {
    fn drop(&mut self) {
        *self.access.lock() = Weak::new();
        // This last write-back is not needed for durability, but shortens the replay at the next start. If
        // the table had already failed, that error was reported, and another message would distract from it.
        let had_failed = self.write_back.has_failed();
        if let Err(error) = self.write_back.write_back()
            && !had_failed
        {
            tracing::warn!(%error, "cannot write back a table on close; the next start replays its latest changes");
        }
    }
}

impl fmt::Debug for WriteBackTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("WriteBackTable")
            .field("active_keys", &self.write_back.active_keys())
            .finish_non_exhaustive()
    }
}
