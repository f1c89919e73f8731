//! Raft's log, kept in a journal.

pub(super) mod identity;
pub(super) mod index;
pub(super) mod purged_marker;
pub(super) mod purger;
mod record;
pub(super) mod store;
pub(super) mod sync_counter;
