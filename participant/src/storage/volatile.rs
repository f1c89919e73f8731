//! Storage for a participant whose journal is in its service's database. The participant writes to this storage as usual, but the storage
//! keeps only the most recent outcomes of branches, as hints.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use unanimo_journal::{Disk, DiskFile};
use unanimo_table::{Batch, Entry, Table, TableError};

/// Maximum entries of the table, which then takes a few megabytes.
const MAX_ENTRIES: usize = 65_536;

/// A disk whose files have names and lengths, and no content.
#[derive(Default)]
pub(crate) struct VolatileDisk {
    files: Mutex<BTreeMap<String, Arc<VolatileFile>>>,
}

#[derive(Default)]
struct VolatileFile {
    length: AtomicU64,
}

impl VolatileDisk {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Arc<VolatileFile>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for VolatileDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.files();
        if files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = Arc::new(VolatileFile::default());
        files.insert(name.to_owned(), Arc::clone(&file));
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.files().get(name).cloned();
        file.map(|file| file as _)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for VolatileFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.length.load(Ordering::Relaxed))
    }

    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
        Err(io::Error::other(
            "cannot read a volatile file: its content is not stored",
        ))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        self.length.fetch_max(end, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A table that drops its lowest keys when it is full. Those are the bookmark, which recovery never reads from this table, and the oldest
/// transactions.
#[derive(Default)]
pub(crate) struct RecentOutcomes(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl RecentOutcomes {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table for RecentOutcomes {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(self.entries().get(key).cloned())
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        let mut entries = self.entries();
        for (key, value) in batch.changes() {
            match value {
                Some(value) => _ = entries.insert(key.to_vec(), value.to_vec()),
                None => _ = entries.remove(key),
            }
        }
        while entries.len() > MAX_ENTRIES {
            entries.pop_first();
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        let entries = self.entries();
        let found = entries
            .range(from.to_vec()..)
            .take_while(|(key, _)| until.is_none_or(|until| key.as_slice() < until));
        Ok(found
            .take(limit)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_create_keeps_the_existing_file() {
        let disk = VolatileDisk::default();
        disk.create("file").unwrap().write_at(b"abc", 0).unwrap();
        let refused = disk.create("file").map(drop).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(disk.open("file").unwrap().length().unwrap(), 3);
    }
}
