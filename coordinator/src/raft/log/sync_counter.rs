//! Counts and times the forced writes of a disk, for the status of a replica and the metrics.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use unanimo_journal::{Disk, DiskFile};

use crate::metrics::record_log_sync;

pub(in crate::raft) struct CountingDisk {
    disk: Arc<dyn Disk>,
    syncs: Arc<AtomicU64>,
}

struct CountingFile {
    file: Arc<dyn DiskFile>,
    syncs: Arc<AtomicU64>,
}

impl CountingDisk {
    /// Returns the disk with its counter of file syncs.
    pub(in crate::raft) fn wrap(disk: Arc<dyn Disk>) -> (Arc<dyn Disk>, Arc<AtomicU64>) {
        let syncs = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&syncs);
        (Arc::new(Self { disk, syncs }), counter)
    }

    fn wrap_file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let syncs = Arc::clone(&self.syncs);
        Arc::new(CountingFile { file, syncs })
    }
}

impl CountingFile {
    fn measure_sync(&self, sync: impl FnOnce(&dyn DiskFile) -> io::Result<()>) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let started = Instant::now();
        let synced = sync(&*self.file);
        record_log_sync(started.elapsed());
        synced
    }
}

impl Disk for CountingDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory()
    }
}

impl DiskFile for CountingFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.measure_sync(|file| file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.measure_sync(|file| file.sync_all())
    }
}
