//! The memtables of a [`WriteBackTable`](crate::WriteBackTable), and the write-back to its base table.
//!
//! Changes are merged into the active memtable. A write-back makes it immutable and applies it to the base
//! table as one batch. The immutable memtable serves reads until the next write-back, because the
//! acknowledgements of a transaction read the same keys soon after its decision. Other keys are read from the
//! read cache, or from the base table.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::write_back::memtable::{Change, Memtable};
use crate::write_back::read_cache::ReadCache;
use crate::{Batch, Entry, MAX_BATCH_BYTES, Table, TableError};

/// The writer's reference to the table. The writer holds the mutex during a write-back, and dropping the
/// table clears the reference. So when the drop returns, the writer holds no reference to the base table.
pub(crate) type WriterAccess = Arc<Mutex<Weak<WriteBack>>>;

pub(crate) struct WriteBack {
    base: Arc<dyn Table>,
    memory: RwLock<Memory>,
    /// Held for writing during a write-back, so that memtables are applied in order, and for reading by
    /// scans, which would otherwise combine an old memtable with a newer base table.
    /// The standard lock, because its poison tells of a panic during a write-back.
    writing_back: std::sync::RwLock<()>,
    failure: OnceLock<TableError>,
}

/// The in-memory state. Its lock is never held during a call to the base table.
#[derive(Default)]
struct Memory {
    active: Memtable,
    immutable: Arc<Memtable>,
    /// Caches reads of the base table.
    cache: ReadCache,
    /// The number of memtables that were written back.
    written_back: u64,
}

impl WriteBack {
    pub(crate) fn new(base: Arc<dyn Table>) -> Self {
        Self {
            base,
            memory: RwLock::default(),
            writing_back: std::sync::RwLock::default(),
            failure: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let written_back = {
            let memory = self.read();
            self.check()?;
            if let Some(value) = memory.find(key) {
                return Ok(value.map(<[u8]>::to_vec));
            }
            memory.written_back
        };
        self.get_from_base(key, written_back)
    }

    /// Merges the batch into the active memtable, and returns the memtable's size. Blocks for a write-back if
    /// the memtable is full.
    pub(crate) fn apply(&self, batch: Batch) -> Result<usize, TableError> {
        let bytes = batch.bytes();
        loop {
            {
                let mut memory = self.write();
                self.check()?;
                // An empty memtable accepts any batch, because an unlimited batch may exceed the limit.
                if memory.active.is_empty() || memory.active.bytes() + bytes <= MAX_BATCH_BYTES {
                    memory.active.merge(batch);
                    return Ok(memory.active.bytes());
                }
            }
            self.write_back()?;
        }
    }

    pub(crate) fn scan(
        &self,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Entry>, TableError> {
        // Held until the end of the scan, so that no write-back changes the base table after the memtable was
        // read.
        let _unchanged = self.writing_back.read();
        let changes = {
            let memory = self.read();
            self.check()?;
            if limit == 0 || until.is_some_and(|until| until <= from) {
                return Ok(Vec::new());
            }
            memory.active.range(from, until, limit)
        };
        // Each change may hide one entry of the base table.
        let wanted = limit.saturating_add(changes.len());
        let entries = self.record_failure(self.base.scan(from, until, wanted))?;
        Ok(merge(entries, changes, limit))
    }

    /// Applies the active memtable to the base table, and returns the number of its keys. Waits for a
    /// write-back that is already running.
    pub(crate) fn write_back(&self) -> Result<usize, TableError> {
        let _writing = self.writing_back.write();
        let memtable = {
            let mut memory = self.write();
            self.check()?;
            if memory.active.is_empty() {
                return Ok(0);
            }
            let memtable = Arc::new(std::mem::take(&mut memory.active));
            let former = std::mem::replace(&mut memory.immutable, Arc::clone(&memtable));
            drop(memory);
            // Freeing thousands of small values is slow, so it happens outside the lock.
            drop(former);
            memtable
        };
        self.record_failure(self.base.apply(memtable.to_batch()))?;
        let mut memory = self.write();
        memory.written_back += 1;
        memory.cache.apply(&memtable);
        Ok(memtable.len())
    }

    /// Makes all batches applied before the call durable.
    pub(crate) fn checkpoint(&self) -> Result<(), TableError> {
        self.write_back()?;
        self.record_failure(self.base.checkpoint())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// The number of keys in the active memtable.
    pub(crate) fn active_keys(&self) -> usize {
        self.read().active.len()
    }

    /// Reads a key from the base table. `written_back` is the number of write-backs at the time of the cache
    /// miss.
    fn get_from_base(&self, key: &[u8], written_back: u64) -> Result<Option<Vec<u8>>, TableError> {
        // A scan costs as little as a read, and for a missing key it also finds the gap around it.
        let next = self.record_failure(self.base.scan(key, None, 1))?.pop();
        let value = next
            .as_ref()
            .filter(|(found, _)| found == key)
            .map(|(_, value)| value.clone());
        let mut memory = self.write();
        // A write-back during this read may have changed the key. In that case the value that was read may be
        // stale, and must not be cached, because the write-back has already updated the cache.
        let evicted = (memory.written_back == written_back).then(|| memory.cache.insert(key, next));
        drop(memory);
        drop(evicted);
        Ok(value)
    }

    fn read(&self) -> RwLockReadGuard<'_, Memory> {
        self.memory.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Memory> {
        self.memory.write()
    }

    /// Returns the first error if the base table has failed.
    fn check(&self) -> Result<(), TableError> {
        if self.writing_back.is_poisoned() {
            // After the panic the base table may lack a memtable that was visible to reads.
            return self.record_failure(Err(TableError::Failed {
                table: "written-back",
                operation: "write back",
                reason: "the write-back panicked".into(),
            }));
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Makes the first error of the base table final.
    fn record_failure<T>(&self, result: Result<T, TableError>) -> Result<T, TableError> {
        result.map_err(|error| self.failure.get_or_init(|| error).clone())
    }
}

impl Memory {
    /// The value of a key, or `Some(None)` if it has none. `None` on a miss, which requires a read of the
    /// base table.
    fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let found = self.active.find(key).or_else(|| self.immutable.find(key));
        found.or_else(|| self.cache.find(key))
    }
}

/// Applies `changes` to `entries`, and returns the first `limit` resulting entries. Both inputs must be
/// sorted.
fn merge(entries: Vec<Entry>, changes: Vec<Change>, limit: usize) -> Vec<Entry> {
    let mut merged = Vec::with_capacity(limit.min(entries.len() + changes.len()));
    let mut entries = entries.into_iter().peekable();
    let mut changes = changes.into_iter().peekable();
    while merged.len() < limit {
        let entry_first = match (entries.peek(), changes.peek()) {
            (Some((entry, _)), Some((change, _))) => entry < change,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (None, None) => break,
        };
        if entry_first {
            merged.extend(entries.next());
        } else if let Some((key, value)) = changes.next() {
            entries.next_if(|(entry, _)| *entry == key);
            merged.extend(value.map(|value| (key, value)));
        }
    }
    merged
}
