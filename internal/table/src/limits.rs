//! The limits of keys, values and batches, which keep sled's pages small enough.

/// Maximum bytes of a key. An index page has a few hundred keys, and must fit into one message of sled's log.
pub const MAX_KEY_BYTES: usize = 1024;

/// Maximum bytes of a value. A leaf has up to about sixteen values, and must fit into one message of sled's
/// log: larger pages go to side files that sled never syncs.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Maximum bytes of the keys and values in a batch. While a batch is applied, it blocks all other writes of
/// the process, so a large change has to be split into several batches.
pub const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
