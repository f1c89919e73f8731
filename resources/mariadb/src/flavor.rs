//! The two servers that this crate supports.
//!
//! Most statements have one text for both. Small differences are executable comments: `/*M! … */` runs only
//! on MariaDB, and `/*!80000 … */` only on MySQL. The code asks for the [`Flavor`] only where the steps
//! differ:
//!
//! - MySQL has no compound statements outside of stored programs, and no `returning`. It gets several
//!   statements in one request.
//! - MySQL detaches an XA branch from its connection at `XA PREPARE`, so a promise occupies no connection.
//! - MySQL's lock timeouts are at least a second, which rules out the group commit of confirms.
//! - MySQL compares the names of locks without regard to case.

/// MariaDB or MySQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flavor {
    MariaDb,
    MySql,
}

impl Flavor {
    /// The flavor of a server with this `version()`.
    pub(crate) fn of_version(version: &str) -> Self {
        match version.contains("MariaDB") {
            true => Self::MariaDb,
            false => Self::MySql,
        }
    }

    /// The assignment after which the server ends a transaction that has been idle for this many seconds.
    /// MySQL has no such timeout, so it closes any idle connection, which the pools detect.
    pub(crate) fn idle_timeout(self, seconds: u64) -> String {
        match self {
            Self::MariaDb => format!("idle_transaction_timeout = {seconds}"),
            Self::MySql => format!(
                "wait_timeout = {}",
                if seconds == 0 { u64::from(YEAR) } else { seconds }
            ),
        }
    }

    /// The assignments that limit each wait for a lock to this many seconds, or to the server's minimum.
    pub(crate) fn lock_timeouts(self, seconds: u64) -> String {
        let seconds = seconds.max(u64::from(self == Self::MySql));
        format!("innodb_lock_wait_timeout = {seconds}, lock_wait_timeout = {seconds}")
    }
}

/// The longest timeout that the servers accept, in seconds.
pub(crate) const YEAR: u32 = 365 * 24 * 3600;
