//! Changes that are applied atomically, and the limits that keep sled's pages small enough.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::TableError;
use crate::error::Part;
use crate::key::Key;

/// Maximum bytes of a key. An index page has a few hundred keys, and must fit into one message of sled's log.
pub const MAX_KEY_BYTES: usize = 1024;

/// Maximum bytes of a value. A leaf has up to about sixteen values, and must fit into one message of sled's
/// log: larger pages go to side files that sled never syncs.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Maximum bytes of the keys and values in a batch. While a batch is applied, it blocks all other writes of
/// the process, so a large change has to be split into several batches.
pub const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Keys and their new values; `None` removes the key. Sorted, so that simulation runs are deterministic. A
/// hash map would also be slower: it moves its entries as it grows.
pub(crate) type Changes = BTreeMap<Key, Option<Vec<u8>>>;

/// The change of a key: a value, or `Some(None)` if it is removed.
pub(crate) fn find<'a>(changes: &'a Changes, key: &[u8]) -> Option<Option<&'a [u8]>> {
    let found = match Key::inline(key) {
        Some(inline) => changes.get(&inline),
        None => changes.get(key),
    };
    found.map(Option::as_deref)
}

/// Changes that a table applies atomically. The last change of a key wins: a `put` followed by a `remove` of
/// the same key removes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// Shared with the memtable from which the batch was made, because that memtable still serves reads.
    changes: Arc<Changes>,
    /// Whether the changes were checked against the size limits earlier. If so, this batch may exceed them.
    is_exempt: bool,
}

impl Batch {
    /// A batch without changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// A batch without changes that no table refuses for its size. It is for changes that were admitted
    /// earlier and have to be applied, such as a committed entry of a log. The caller keeps them near the
    /// limits: a larger batch delays other writes, and much larger values may not survive a power loss.
    pub fn unlimited() -> Self {
        Self::from_changes(Arc::default())
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> &mut Self {
        self.set(key.as_ref(), Some(value.into()));
        self
    }

    /// Removes `key`, if it exists.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.set(key.as_ref(), None);
        self
    }

    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        Arc::make_mut(&mut self.changes).insert(Key::new(key), value);
    }

    /// The change of `key`: its value, or `Some(None)` if the batch removes it. `None` if the batch does not
    /// change it.
    pub fn change(&self, key: impl AsRef<[u8]>) -> Option<Option<&[u8]>> {
        find(&self.changes, key.as_ref())
    }

    /// The number of keys that the batch changes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// True if the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The size of the keys and values. Compare with [`MAX_BATCH_BYTES`] to split a large change.
    pub fn bytes(&self) -> usize {
        self.changes
            .iter()
            .map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len))
            .sum()
    }

    /// The changes in key order; `None` removes the key.
    pub fn changes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.changes
            .iter()
            .map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    /// The batch of a memtable. It is exempt from the limits.
    pub(crate) fn from_changes(changes: Arc<Changes>) -> Self {
        Self {
            changes,
            is_exempt: true,
        }
    }

    pub(crate) fn into_changes(self) -> Changes {
        Arc::unwrap_or_clone(self.changes)
    }

    /// Refuses a batch that exceeds a limit.
    pub(crate) fn check(&self) -> Result<(), TableError> {
        if self.is_exempt {
            return Ok(());
        }
        for (key, value) in &*self.changes {
            check_key(key)?;
            Part::Value.check(value.as_ref().map_or(0, Vec::len), MAX_VALUE_BYTES)?;
        }
        Part::Batch.check(self.bytes(), MAX_BATCH_BYTES)
    }
}

/// Refuses a key that no table may hold.
pub(crate) fn check_key(key: &[u8]) -> Result<(), TableError> {
    if key.is_empty() {
        return Err(TableError::EmptyKey);
    }
    Part::Key.check(key.len(), MAX_KEY_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_of_a_key_wins() {
        let mut batch = Batch::new();
        assert!(batch.is_empty());
        batch.put("a", "1").remove("a").remove("b").put("b", "22");
        assert_eq!(batch.len(), 2);
        assert_eq!(batch.bytes(), 4);
        let changes: Vec<_> = batch.changes().collect();
        assert_eq!(
            changes,
            [(b"a".as_slice(), None), (b"b".as_slice(), Some(b"22".as_slice()))]
        );
    }

    #[test]
    fn a_batch_finds_its_changes_of_short_and_long_keys() {
        for prefix in [String::new(), "long".repeat(10)] {
            let [put, removed, other] = ["a", "b", "c"].map(|key| format!("{prefix}{key}"));
            let mut batch = Batch::new();
            batch.put(&put, "1").remove(&removed).put("long", "2");
            let found = [put, removed, other].map(|key| batch.change(key));
            assert_eq!(found, [Some(Some(b"1".as_slice())), Some(None), None]);
        }
    }
}
