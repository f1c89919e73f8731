//! Raft's log, kept in a journal.
//!
//! The [`store`] appends each entry, vote and commit index to the journal as one [`record`]. The [`index`]
//! remembers where they are, and is rebuilt from the records at a start. After a snapshot, [`purge`] drops
//! the entries that it covers.

pub(super) mod index;
pub(super) mod purge;
pub(super) mod record;
pub(super) mod store;
pub(super) mod sync_counter;
