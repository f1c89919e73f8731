//! The names of the log, the snapshots and the table in a node's data folder.

pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const TABLE: &str = "table";
/// The table creates this file beside its folder.
const TABLE_LOCK: &str = "table.lock";

/// The entries that a node has to be able to write to.
pub(crate) const WRITABLE_ENTRIES: [&str; 4] = [TABLE_LOCK, TABLE, LOG, SNAPSHOTS];
