//! Keeps sled's cache at its configured size.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Forces an eviction whenever this many bytes of pages may have been loaded.
const EVICT_AFTER_BYTES: usize = 256 * 1024;

/// The number of accesses that make sled check the size of a cache shard: sled checks at the first access
/// after each group of 64.
const ACCESSES: usize = 65;

/// The maximum number of entries in a leaf, which sled loads as a whole.
const ENTRIES: usize = 16;

/// Makes sled evict pages before they exceed the configured size of its cache.
///
/// sled divides its cache into 256 shards, and evicts from a shard only after 64 accesses to it. Each access
/// may have loaded a page, so 16,384 pages may be in memory, even with a small cache: a gigabyte with values
/// of 4 KiB. So whenever 256 KiB may have been loaded, one key is read repeatedly until its shard evicts.
/// With small values the cost is negligible.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    loaded_bytes: AtomicUsize,
}

impl Eviction {
    /// To be called after each read of an entry, with the size of its value.
    pub(crate) fn after_read(&self, database: &sled::Db, key: &[u8], bytes: usize) -> sled::Result<()> {
        self.count(database, key, (key.len() + bytes) * ENTRIES)
    }

    /// To be called for each entry of a scan, with the size of its value. A scan reads all entries of a page,
    /// so each counts once.
    pub(crate) fn after_scan(&self, database: &sled::Db, key: &[u8], bytes: usize) -> sled::Result<()> {
        self.count(database, key, key.len() + bytes)
    }

    fn count(&self, database: &sled::Db, key: &[u8], bytes: usize) -> sled::Result<()> {
        if self.loaded_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes < EVICT_AFTER_BYTES {
            return Ok(());
        }
        self.loaded_bytes.store(0, Ordering::Relaxed);
        for _ in 0..ACCESSES {
            database.contains_key(key)?;
        }
        Ok(())
    }
}
