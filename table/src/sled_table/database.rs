//! A sled database with a watchdog for its blocking calls.

use std::ops::Deref;
use std::sync::{PoisonError, RwLock};

use crate::sled_table::call::catch;
use crate::sled_table::handle::SledHandle;
use crate::sled_table::watchdog::watch;

/// One lock for all tables in the process: each batch holds it for writing, and each flush for reading. It makes batches wait here instead
/// of on sled's own such lock, where a waiting batch would block further flushes. That includes the second flush with which
/// [`SledHandle::wake`] wakes a flush that hangs.
static BATCH_LOCK: RwLock<()> = RwLock::new(());

pub(crate) struct Database(SledHandle);

impl Database {
    /// Opens or creates the database.
    pub(crate) fn open(table: &'static str, config: sled::Config) -> sled::Result<Self> {
        SledHandle::open(table, config).map(Self)
    }

    pub(crate) fn apply(&self, batch: sled::Batch) -> sled::Result<()> {
        let _exclusive = BATCH_LOCK.write().unwrap_or_else(PoisonError::into_inner);
        let _watched = watch("apply a batch", &self.0);
        self.0.apply_batch(batch)
    }

    /// Flushes sled's buffers. They are not durable before a sync of the file.
    pub(crate) fn flush(&self) -> sled::Result<()> {
        let _shared = BATCH_LOCK.read().unwrap_or_else(PoisonError::into_inner);
        let _watched = watch("flush", &self.0);
        self.0.flush().map(drop)
    }

    /// Closes the database and logs a failure. Catches the panic that sled raises if its last sync fails.
    pub(crate) fn close(self) {
        let closed = catch(move || {
            // sled flushes when it is dropped, but without the watchdog.
            self.flush()?;
            drop(self);
            Ok(())
        });
        if let Err(fault) = closed {
            tracing::error!(%fault, "closing a table failed");
        }
    }
}

impl Deref for Database {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        &self.0
    }
}
