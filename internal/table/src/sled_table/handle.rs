//! A sled database with its faults: the errors of its background threads, and its panics on damaged files.

use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};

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

/// An error or a panic of sled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SledFault {
    #[error("{0}")]
    Error(#[from] sled::Error),
    #[error("sled panicked: {0}")]
    Panic(String),
}

/// Turns a panic of sled into an error. The caller must not use the database after a fault.
pub(crate) fn catch<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, SledFault> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => Ok(result?),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            Err(SledFault::Panic(text.unwrap_or_else(|| "no message".to_owned())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_inside_sled_becomes_an_error() {
        let fault = catch::<()>(|| panic!("simulated missing page")).unwrap_err();
        assert_eq!(fault.to_string(), "sled panicked: simulated missing page");
        let number = 3;
        let fault = catch::<()>(|| panic!("page {number}")).unwrap_err();
        assert_eq!(fault.to_string(), "sled panicked: page 3");
    }
}
