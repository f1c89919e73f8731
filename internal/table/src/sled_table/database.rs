//! A sled database with a watchdog for its blocking calls.

use std::ops::Deref;

use parking_lot::RwLock;

use crate::sled_table::handle::{SledHandle, catch};
use crate::sled_table::watchdog::watch;

/// One lock for all tables in the process: each batch holds it for writing, and each flush for reading. It
/// makes batches wait here instead of on sled's global lock, where a waiting batch would block further
/// flushes. That includes the second flush with which [`SledHandle::wake`] wakes a flush that hangs.
static BATCH_LOCK: RwLock<()> = RwLock::new(());

/// The handle is `None` only during the drop.
pub(crate) struct Database(Option<SledHandle>);

impl Database {
    /// Opens or creates the database.
    pub(crate) fn open(table: &'static str, config: sled::Config) -> sled::Result<Self> {
        SledHandle::open(table, config).map(|handle| Self(Some(handle)))
    }

    pub(crate) fn apply(&self, batch: sled::Batch) -> sled::Result<()> {
        let _exclusive = BATCH_LOCK.write();
        let _watched = watch("apply a batch", self.handle());
        self.handle().apply_batch(batch)
    }

    /// Flushes sled's buffers. The data is not durable until the file is synced.
    pub(crate) fn flush(&self) -> sled::Result<()> {
        flush(self.handle())
    }

    fn handle(&self) -> &SledHandle {
        let Some(handle) = &self.0 else {
            unreachable!("only the drop takes the handle")
        };
        handle
    }
}

fn flush(handle: &SledHandle) -> sled::Result<()> {
    let _shared = BATCH_LOCK.read();
    let _watched = watch("flush", handle);
    handle.flush().map(drop)
}

/// Closes the database and logs a failure. Catches the panic that sled raises if its last sync fails.
impl Drop for Database {
    fn drop(&mut self) {
        let Some(handle) = self.0.take() else { return };
        // sled flushes when it is dropped, but without the watchdog.
        let closed = catch(move || flush(&handle));
        if let Err(fault) = closed {
            tracing::error!(%fault, "closing a table failed");
        }
    }
}

impl Deref for Database {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        self.handle()
    }
}
