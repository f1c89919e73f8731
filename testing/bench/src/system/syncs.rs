//! Counts the forced writes of a process, which the system does not report exactly.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use unanimo_journal::{Disk, DiskFile};
use unanimo_table::{Batch, Entry, Table, TableError};

/// Counter of the forced writes of disks and tables. Clones share their state.
///
/// A table's checkpoint counts as one forced write, which is what it costs in
/// [`SledTable`](unanimo_table::SledTable). The syncs that creating a file needs are counted for disks, but
/// not for tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Syncs {
    count: Arc<AtomicU64>,
}

impl Syncs {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Wraps a disk to count its syncs.
    pub(crate) fn count_disk(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(SyncCounter::new(self, disk))
    }

    /// Wraps a table to count its syncs.
    pub(crate) fn count_table(&self, table: Arc<dyn Table>) -> Arc<dyn Table> {
        Arc::new(SyncCounter::new(self, table))
    }

    fn add(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Decorator that forwards every call and counts forced writes.
struct SyncCounter<T: ?Sized> {
    syncs: Syncs,
    inner: Arc<T>,
}

impl<T: ?Sized> SyncCounter<T> {
    fn new(syncs: &Syncs, inner: Arc<T>) -> Self {
        let syncs = syncs.clone();
        Self { syncs, inner }
    }
}

impl Disk for SyncCounter<dyn Disk> {
    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(SyncCounter::new(&self.syncs, self.inner.create(name)?)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(SyncCounter::new(&self.syncs, self.inner.open(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.syncs.add();
        self.inner.sync_directory()
    }
}

impl DiskFile for SyncCounter<dyn DiskFile> {
    fn length(&self) -> io::Result<u64> {
        self.inner.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.inner.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.syncs.add();
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.syncs.add();
        self.inner.sync_all()
    }
}

impl Table for SyncCounter<dyn Table> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.inner.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.inner.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.inner.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.syncs.add();
        self.inner.checkpoint()
    }
}

#[cfg(test)]
mod tests {
    use unanimo_journal::SimulatedDisk;
    use unanimo_table::MemoryTable;

    use super::*;

    #[test]
    fn exactly_the_forced_writes_are_counted() {
        let syncs = Syncs::default();
        let disk = syncs.count_disk(Arc::new(SimulatedDisk::new()));
        let table = syncs.count_table(Arc::new(MemoryTable::new()));
        let file = disk.create("file").unwrap();
        file.write_at(b"bytes", 0).unwrap();
        table.apply(Batch::new()).unwrap();
        assert_eq!(syncs.count(), 0);
        file.sync_data().unwrap();
        disk.open("file").unwrap().sync_all().unwrap();
        disk.sync_directory().unwrap();
        table.checkpoint().unwrap();
        assert_eq!(syncs.count(), 4);
    }
}
