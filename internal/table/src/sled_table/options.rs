//! The name and the cache of a [`SledTable`](crate::SledTable).

/// How to open a [`SledTable`](crate::SledTable).
#[derive(Debug, Clone)]
pub struct SledOptions {
    /// The purpose of the table, such as `"decision"`. It names the table in messages, and is stored in the
    /// directory and checked at each opening, so that two directories cannot be mixed up. Must not contain a
    /// line break.
    pub name: &'static str,
    /// The size of sled's cache in bytes, at least 64 KiB.
    ///
    /// The process needs additional memory: up to 64 MiB of pages that await eviction, some buffers of 8 MiB,
    /// and a page of about sixteen entries for each of the 256 shards of the cache, however small the cache
    /// is. With the default cache, a table of 800 MB with values of 4 KiB took 125 MiB; one of 360 MB with
    /// values of 60 KB took 300 MiB.
    pub cache_bytes: u64,
}

impl SledOptions {
    /// The default cache, 64 MiB: enough for a few hundred thousand records. A process with two such tables
    /// fits into half a gigabyte.
    pub const DEFAULT_CACHE_BYTES: u64 = 64 * 1024 * 1024;

    /// The minimum size. sled divides the cache into 256 shards, and panics if a shard has no room. The table
    /// would mistake this panic for damage.
    pub(crate) const MIN_CACHE_BYTES: u64 = 64 * 1024;

    /// The options of a table of this name, with the default cache.
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            cache_bytes: Self::DEFAULT_CACHE_BYTES,
        }
    }
}
