//! The read cache of a [`WriteBackTable`](crate::WriteBackTable): values of the base table, and ranges where
//! it has no keys.

use std::collections::{BTreeMap, HashMap};

use crate::Entry;
use crate::write_back::memtable::Memtable;

/// Maximum bytes of the cached values, with their keys and [`ENTRY_OVERHEAD_BYTES`]: enough for tens of
/// thousands of small values.
const MEMORY_BYTES: usize = 4 * 1024 * 1024;

/// The largest value that is cached.
const VALUE_BYTES: usize = 1024;

/// The memory that an entry uses besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 96;

type Values = HashMap<Vec<u8>, Vec<u8>>;

/// Serves frequent reads without the base table.
///
/// Some keys are read for every transaction and rarely change, so their values are cached. In addition, each
/// new transaction looks up a key that does not exist. These keys increase with time, so nearly all of them
/// are in one gap, after the last existing key.
#[derive(Debug, Default)]
pub(crate) struct ReadCache {
    values: Values,
    /// The memory that `values` uses.
    bytes: usize,
    /// For each first byte of a key, the highest known gap: a key range without entries. Owners distinguish
    /// kinds of keys by their first byte, and each kind needs its own gap.
    gaps: BTreeMap<u8, Gap>,
}

/// A range without entries: from one key (inclusive) until another (exclusive), or to the last key with the
/// same first byte if `None`.
#[derive(Debug)]
struct Gap {
    from: Vec<u8>,
    until: Option<Vec<u8>>,
}

impl Gap {
    fn has(&self, key: &[u8]) -> bool {
        key >= self.from.as_slice() && self.until.as_deref().is_none_or(|until| key < until)
    }

    fn ends_below(&self, other: &Self) -> bool {
        match (&self.until, &other.until) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(until), Some(other)) => until < other,
        }
    }
}

impl ReadCache {
    /// The value of a key, or `Some(None)` if the key is known not to exist. `None` on a cache miss.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        // Checks the gaps first, because most of the keys that reach the cache do not exist.
        if self.gaps.get(key.first()?).is_some_and(|gap| gap.has(key)) {
            return Some(None);
        }
        self.values.get(key).map(|value| Some(value.as_slice()))
    }

    /// Caches that `next` is the first entry at or after `key`. Returns the evicted values, so that the
    /// caller frees them outside its lock: there may be tens of thousands.
    #[must_use]
    pub(crate) fn insert(&mut self, key: &[u8], next: Option<Entry>) -> Values {
        let Some(kind) = key.first() else {
            return Values::new();
        };
        let until = match next {
            Some((found, value)) if found == key => return self.insert_value(found, value),
            Some((found, _)) if found.first() == Some(kind) => Some(found),
            Some(_) | None => None,
        };
        let gap = Gap {
            from: key.to_vec(),
            until,
        };
        if !self.gaps.get(kind).is_some_and(|known| gap.ends_below(known)) {
            self.gaps.insert(*kind, gap);
        }
        Values::new()
    }

    fn insert_value(&mut self, key: Vec<u8>, value: Vec<u8>) -> Values {
        let mut evicted = Values::new();
        if value.len() > VALUE_BYTES {
            return evicted;
        }
        self.bytes += entry_bytes(&key, &value);
        if self.bytes > MEMORY_BYTES {
            // Evicts everything: values that are read often are soon cached again.
            evicted = std::mem::take(&mut self.values);
            self.bytes = entry_bytes(&key, &value);
        }
        let key_bytes = key.len();
        if let Some(former) = self.values.insert(key, value) {
            self.bytes -= ENTRY_OVERHEAD_BYTES + key_bytes + former.len();
        }
        evicted
    }

    /// Updates the cache after this memtable was written back.
    pub(crate) fn apply(&mut self, memtable: &Memtable) {
        for (key, changed) in memtable.changes() {
            // Removes and inserts the entry again, to update the counted size.
            let Some((key, value)) = self.values.remove_entry(key) else {
                continue;
            };
            self.bytes -= entry_bytes(&key, &value);
            if let Some(changed) = changed {
                // A new allocation, because the old value's allocation may be larger than the counted size.
                drop(self.insert_value(key, changed.to_vec()));
            }
        }
        for (kind, gap) in &mut self.gaps {
            let next_kind = kind.checked_add(1).map(|next| vec![next]);
            let until = gap.until.as_ref().or(next_kind.as_ref());
            if let Some(last) = memtable.last_within(&gap.from, until.map(Vec::as_slice)) {
                gap.from = [last, &[0]].concat();
            }
        }
    }
}

fn entry_bytes(key: &[u8], value: &[u8]) -> usize {
    ENTRY_OVERHEAD_BYTES + key.len() + value.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Batch;

    fn entry(key: &str) -> Option<Entry> {
        Some((key.into(), b"1".to_vec()))
    }

    fn change(cache: &mut ReadCache, key: &str, value: Option<&[u8]>) {
        let mut batch = Batch::new();
        match value {
            Some(value) => batch.put(key, value),
            None => batch.remove(key),
        };
        let mut memtable = Memtable::default();
        memtable.merge(batch);
        cache.apply(&memtable);
    }

    #[test]
    fn a_cached_value_follows_its_changes() {
        let mut cache = ReadCache::default();
        drop(cache.insert(b"h", entry("h")));
        change(&mut cache, "r", Some(b"9"));
        assert_eq!(cache.find(b"h"), Some(Some(b"1".as_slice())));
        assert_eq!(cache.find(b"r"), None);
        change(&mut cache, "h", Some(b"2"));
        assert_eq!(cache.find(b"h"), Some(Some(b"2".as_slice())));
        change(&mut cache, "h", None);
        assert_eq!(cache.find(b"h"), None);
    }

    #[test]
    fn a_cached_gap_covers_all_keys_after_the_last_one() {
        let mut cache = ReadCache::default();
        drop(cache.insert(b"d5", entry("h")));
        drop(cache.insert(b"k5", None));
        assert_eq!(cache.find(b"d6"), Some(None));
        assert_eq!(cache.find(b"k6"), Some(None));
        assert_eq!(cache.find(b"d5"), Some(None));
        assert_eq!(cache.find(b"d4"), None);
        assert_eq!(cache.find(b"h"), None);
        change(&mut cache, "d7", Some(b"1"));
        change(&mut cache, "e", Some(b"1"));
        assert_eq!((cache.find(b"d6"), cache.find(b"d7")), (None, None));
        assert_eq!(cache.find(b"d8"), Some(None));
        drop(cache.insert(b"d2", entry("d3")));
        assert_eq!(cache.find(b"d8"), Some(None), "the highest gap was replaced");
    }

    #[test]
    fn the_cache_is_bounded() {
        let mut cache = ReadCache::default();
        let mut most = 0;
        for n in 0..100_000_u32 {
            let key = n.to_be_bytes();
            drop(cache.insert(&key, Some((key.to_vec(), vec![0; 8]))));
            assert!(cache.find(&key).is_some());
            most = most.max(cache.values.len());
            assert_eq!(cache.bytes, cache.values.len() * entry_bytes(&key, &[0; 8]));
        }
        assert_eq!(most, MEMORY_BYTES / entry_bytes(&[0; 4], &[0; 8]));
        // Values that grow are counted at their new size.
        for n in 90_000..100_000_u32 {
            let key = n.to_be_bytes();
            drop(cache.insert(&key, Some((key.to_vec(), vec![0; 8]))));
            let mut memtable = Memtable::default();
            let mut batch = Batch::new();
            batch.put(key, vec![1; VALUE_BYTES]);
            memtable.merge(batch);
            cache.apply(&memtable);
            assert!(cache.bytes <= MEMORY_BYTES);
        }
        let counted: usize = cache
            .values
            .iter()
            .map(|(key, value)| entry_bytes(key, value))
            .sum();
        assert_eq!(cache.bytes, counted);
        drop(cache.insert(b"long", Some((b"long".to_vec(), vec![0; VALUE_BYTES + 1]))));
        assert_eq!(cache.find(b"long"), None);
    }
}
