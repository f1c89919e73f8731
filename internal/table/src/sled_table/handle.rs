//! A sled database, and the errors of its background threads.

use std::ops::Deref;

use crate::sled_table::call::catch;

#[derive(Clone)]
pub(crate) struct SledHandle {
    table: &'static str,
    database: sled::Db,
    /// The configuration that the database was opened with: sled stores the first error of its threads there.
    config: sled::Config,
}

impl SledHandle {
    /// Opens or creates the database.
    pub(crate) fn open(table: &'static str, config: sled::Config) -> sled::Result<Self> {
        Ok(Self {
            table,
            database: config.open()?,
            config,
        })
    }

    pub(crate) fn table(&self) -> &'static str {
        self.table
    }

    /// The first error of sled's threads.
    pub(crate) fn error(&self) -> Option<sled::Error> {
        self.config.global_error().err()
    }

    /// Wakes a flush that hangs after an error: a second flush finds the error immediately, and notifies all
    /// waiting flushes.
    pub(crate) fn wake(self) {
        // Both flushes return the error, and the caller of the first flush reports it.
        drop(catch(move || self.database.flush()));
    }
}

impl Deref for SledHandle {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        &self.database
    }
}
