//! Raft's log, kept in a journal.

pub(super) mod index;
pub(super) mod purge;
pub(super) mod record;
pub(super) mod store;
pub(super) mod sync_counter;
