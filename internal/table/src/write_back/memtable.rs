//! The changes that a [`WriteBackTable`](crate::WriteBackTable) has in memory.

use std::ops::Bound;
use std::sync::Arc;

use crate::Batch;
use crate::batch::{Changes, find};

/// A key and its new value; `None` if it was removed.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// Consecutive batches merged into one: only the last change of each key is left.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    changes: Arc<Changes>,
    filter: KeyFilter,
    /// The size of the keys and values, as [`Batch::bytes`] counts it.
    bytes: usize,
}

impl Memtable {
    /// Adds a later batch.
    pub(crate) fn merge(&mut self, batch: Batch) {
        let changes = Arc::make_mut(&mut self.changes);
        for (key, value) in batch.into_changes() {
            let (key_bytes, value_bytes) = (key.len(), value.as_ref().map_or(0, Vec::len));
            self.filter.add(&key);
            let former = changes.insert(key, value);
            self.bytes += value_bytes;
            match former {
                Some(former) => self.bytes -= former.map_or(0, |former| former.len()),
                None => self.bytes += key_bytes,
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The number of changed keys.
    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last change of a key: a value, or `Some(None)` if it was removed. `None` if it has not changed.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.filter.may_contain(key).then(|| find(&self.changes, key))?
    }

    /// The changes in the order of their keys.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let changes = self.changes.iter();
        changes.map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    /// The changes in this range, in key order, with at most `limit` values. Removals do not count towards
    /// the limit.
    pub(crate) fn range(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Vec<Change> {
        let mut values = 0;
        let mut found = Vec::new();
        for (key, value) in self.changes.range::<[u8], _>(bounds(from, until)) {
            if values == limit {
                break;
            }
            values += usize::from(value.is_some());
            found.push((key.to_vec(), value.clone()));
        }
        found
    }

    /// The last changed key in this range, whose end is exclusive.
    pub(crate) fn last_within(&self, from: &[u8], until: Option<&[u8]>) -> Option<&[u8]> {
        if until.is_some_and(|until| until <= from) {
            return None;
        }
        let last = self.changes.range::<[u8], _>(bounds(from, until)).next_back();
        last.map(|(key, _)| key.as_slice())
    }

    /// All changes as one batch.
    pub(crate) fn to_batch(&self) -> Batch {
        Batch::from_changes(Arc::clone(&self.changes))
    }
}

/// A Bloom filter with one hash function. Each transaction looks up keys that do not exist, and a search in
/// the map takes thirty times as long as the filter. With a few thousand keys, nine out of ten bits are
/// unset.
#[derive(Debug)]
struct KeyFilter(Box<[u64; Self::WORDS]>);

impl KeyFilter {
    const WORDS: usize = 512;
    const BITS: usize = Self::WORDS * 64;

    fn add(&mut self, key: &[u8]) {
        let (word, bit) = Self::slot(key);
        self.0[word] |= bit;
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bit) = Self::slot(key);
        self.0[word] & bit != 0
    }

    /// Hashes the last eight bytes of the key. Keys differ most there, because transaction ids end in random
    /// bytes.
    fn slot(key: &[u8]) -> (usize, u64) {
        let mut last = [0; 8];
        let count = key.len().min(last.len());
        last[8 - count..].copy_from_slice(&key[key.len() - count..]);
        // Fibonacci hashing: spreads consecutive keys, and the upper bits depend on all bits of these bytes.
        let mixed = u64::from_be_bytes(last).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let slot = (mixed >> (64 - Self::BITS.ilog2())) as usize;
        (slot / 64, 1 << (slot % 64))
    }
}

impl Default for KeyFilter {
    fn default() -> Self {
        Self(Box::new([0; Self::WORDS]))
    }
}

fn bounds<'a>(from: &'a [u8], until: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let until = until.map_or(Bound::Unbounded, Bound::Excluded);
    (Bound::Included(from), until)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_excludes_most_missing_keys() {
        let random = |n: u32| {
            n.wrapping_mul(0x85eb_ca6b)
                .rotate_left(13)
                .wrapping_mul(0xc2b2_ae35)
                .to_be_bytes()
        };
        let counted = |n: u32| n.to_be_bytes();
        for key in [&random as &dyn Fn(u32) -> [u8; 4], &counted] {
            let mut filter = KeyFilter::default();
            (0..2000).for_each(|n| filter.add(&key(n)));
            assert!((0..2000).all(|n| filter.may_contain(&key(n))));
            let searched = (2000..12_000).filter(|n| filter.may_contain(&key(*n))).count();
            assert!(searched < 1000, "{searched} of 10000");
        }
    }

    #[test]
    fn a_memtable_has_the_size_of_its_batch() {
        let mut memtable = Memtable::default();
        for (key, value) in [("a", "123"), ("b", ""), ("a", "1"), ("c", "12")] {
            let mut batch = Batch::new();
            batch.put(key, value).remove("b");
            memtable.merge(batch);
            assert_eq!(memtable.bytes(), memtable.to_batch().bytes());
        }
        assert_eq!(memtable.bytes(), 6);
        assert_eq!(memtable.find(b"b"), Some(None));
        assert_eq!(memtable.find(b"d"), None);
    }
}
