//! The decision table in a key-value table: its keys, its caches, and consistent reads while entries are
//! applied.

pub(super) mod applied_state;
pub(super) mod caches;
pub(super) mod expiry;
pub(super) mod indexed_batch;
pub(super) mod key_index;
pub(super) mod layout;
pub(super) mod preload;
pub(super) mod read_view;
pub(super) mod sort_passes;
