//! A table on disk, stored in a sled database.

mod checkpoint_count;
mod database;
mod directory;
mod eviction;
mod handle;
mod log_end;
mod marker;
mod store;
mod watchdog;

use std::fmt;
use std::fs::File;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, RwLock};

use crate::batch::check_key;
use crate::digest::Digest;
use crate::error::FailStop;
use crate::sled_table::checkpoint_count::CheckpointCount;
use crate::sled_table::database::Database;
use crate::sled_table::directory::{Contents, Directory};
use crate::sled_table::eviction::Eviction;
use crate::sled_table::handle::catch;
use crate::sled_table::log_end::LogEnd;
use crate::sled_table::marker::Marker;
use crate::sled_table::store::{DIGEST_KEY, OpenFailure, Store};
use crate::{Batch, Entry, Table, TableError};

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

/// A table in a separate directory. The documentation of the [crate] lists the additions to sled.
pub struct SledTable {
    name: &'static str,
    /// Its drop writes no checkpoint, so only changes up to the last checkpoint are durable.
    database: Database,
    file: File,
    /// Serialises `apply`.
    applying: Mutex<LogEnd>,
    /// The digest of everything that is visible. Held for writing while a batch becomes visible, and for
    /// reading by `scan`, because sled's own scans can see half a batch.
    digest: RwLock<Digest>,
    /// Serialises checkpoints.
    checkpoint_count: Mutex<CheckpointCount>,
    eviction: Eviction,
    failure: FailStop,
    /// The last field, because the directory must stay locked until the database is closed.
    directory: Directory,
}

/// The result of opening a table: the table, and the path of any damaged contents that were set aside.
#[derive(Debug)]
pub struct OpenedTable {
    /// Ready for use; lacks the former contents if they were set aside.
    pub table: SledTable,
    /// The path of the former contents, if they were damaged. The table does not have them: the caller must
    /// either rebuild the table from another source, and then call [`SledTable::rebuilt`], or refuse to
    /// start. Until that call every opening returns the path again, and the table may have the partial
    /// contents of an interrupted rebuild.
    pub set_aside: Option<PathBuf>,
}

impl SledTable {
    /// Opens the table in this directory, or creates it. First reads all files, so that a disk read error
    /// fails the opening before anything is changed. Then verifies every entry with the digest, which takes
    /// one to two seconds for a million small entries.
    ///
    /// If sled or the verification finds damage, the table is renamed to `<directory>.damaged-<n>` and
    /// replaced by an empty one; see [`OpenedTable::set_aside`]. The same applies to a directory whose
    /// creation was not completed. sled overwrites data that it cannot read, so a directory that was set
    /// aside may not show the original damage.
    ///
    /// The lock file `<directory>.lock` is created beside the directory, and is never removed.
    ///
    /// # Errors
    ///
    /// [`TableError::Locked`], [`TableError::OtherTable`] and [`TableError::NotATable`] leave the directory
    /// unchanged. After [`TableError::Open`], for example because the disk cannot read a file, the contents
    /// are still in the directory, or were set aside.
    pub fn open(directory: impl AsRef<Path>, options: SledOptions) -> Result<OpenedTable, TableError> {
        assert!(
            !options.name.contains('\n'),
            "a table name must not contain a line break"
        );
        let directory = Directory::claim(directory.as_ref())?;
        watchdog::start().map_err(|error| TableError::open("start a thread for", directory.path(), error))?;
        let replaces = match directory.contents(options.name)? {
            // A crash may have interrupted the opening after it set the former table aside.
            Contents::Empty => directory.last_set_aside()?,
            Contents::Unfinished => {
                directory.await_release()?;
                Some(directory.set_aside("its creation was not completed")?)
            }
            Contents::Table(marker) => {
                directory.await_release()?;
                directory.remove_half_written_snapshots()?;
                directory.check_readable()?;
                match Store::open(&directory, &options) {
                    Ok(store) => {
                        let set_aside = marker.replaces.map(|name| directory.sibling_path(&name));
                        return Ok(OpenedTable {
                            table: Self::new(store, directory, &options),
                            set_aside,
                        });
                    }
                    Err(OpenFailure::Damaged(reason)) => Some(directory.set_aside(&reason)?),
                    Err(OpenFailure::Refused(error)) => return Err(error),
                }
            }
        };
        let store = Store::create(&directory, &options)?;
        let aside_name = replaces.as_deref().and_then(Path::file_name);
        let aside_name = aside_name.map(|name| name.to_string_lossy().into_owned());
        directory.write_marker(&Marker {
            name: options.name.to_owned(),
            replaces: aside_name,
        })?;
        Ok(OpenedTable {
            table: Self::new(store, directory, &options),
            set_aside: replaces,
        })
    }

    /// Ends a rebuild. Call it after restoring all data that was set aside. Writes a checkpoint; later
    /// openings return no path in [`OpenedTable::set_aside`].
    ///
    /// # Errors
    ///
    /// The errors of [`Table::checkpoint`].
    pub fn rebuilt(&self) -> Result<(), TableError> {
        self.checkpoint()?;
        self.directory
            .write_marker(&Marker {
                name: self.name.to_owned(),
                replaces: None,
            })
            .map_err(|error| self.failure.fail("write its marker", error))
    }

    fn new(store: Store, directory: Directory, options: &SledOptions) -> Self {
        let Store {
            database,
            file,
            digest,
            checkpoint_count,
            log_end,
        } = store;
        Self {
            name: options.name,
            database,
            file,
            applying: Mutex::new(log_end),
            digest: RwLock::new(digest),
            checkpoint_count: Mutex::new(checkpoint_count),
            eviction: Eviction::default(),
            failure: FailStop::new(options.name),
            directory,
        }
    }

    /// Calls sled. After an error or a panic all later calls fail.
    fn call<T>(
        &self,
        operation: &'static str,
        call: impl FnOnce(&Database) -> sled::Result<T>,
    ) -> Result<T, TableError> {
        catch(|| call(&self.database)).map_err(|fault| self.failure.fail(operation, fault))
    }
}

impl Table for SledTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        check_key(key)?;
        self.failure.check()?;
        let value = self.call("read", |database| {
            let value = database.get(key)?;
            let bytes = value.as_ref().map_or(0, |value| value.len());
            self.eviction.after_read(database, key, bytes)?;
            Ok(value)
        })?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        batch.check()?;
        let mut log_end = self.applying.lock();
        self.failure.check()?;
        if batch.is_empty() {
            return Ok(());
        }
        if log_end.is_due(&batch) {
            self.call("flush", Database::flush)?;
            let moved = log_end.has_moved(&self.file);
            if moved.map_err(|error| self.failure.fail("read the log's end offset", error))? {
                self.checkpoint()?;
            }
        }
        let mut digest = *self.digest.read();
        digest.batches += 1;
        let mut changes = self.call("read a batch's old values", |database| {
            let mut changes = sled::Batch::default();
            for (key, value) in batch.into_changes() {
                let old = database.get(key.as_slice())?;
                let (old_bytes, new_bytes) = (
                    old.as_ref().map_or(0, |value| value.len()),
                    value.as_ref().map_or(0, Vec::len),
                );
                self.eviction
                    .after_read(database, &key, old_bytes.max(new_bytes))?;
                // Skips changes without effect, because sled would write them. They occur, for example, when
                // an owner removes a key that does not exist.
                if old.as_deref() == value.as_deref() {
                    continue;
                }
                if let Some(old) = old {
                    digest.subtract(&key, &old);
                }
                match value {
                    Some(value) => {
                        digest.add(&key, &value);
                        changes.insert(key.as_slice(), value);
                    }
                    None => changes.remove(key.as_slice()),
                }
            }
            Ok(changes)
        })?;
        changes.insert(DIGEST_KEY, digest.to_bytes().as_slice());
        let mut visible = self.digest.write();
        self.call("apply a batch", |database| database.apply(changes))?;
        *visible = digest;
        Ok(())
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        // Held to the end, so that the scan sees one state of the table.
        let _visible = self.digest.read();
        self.failure.check()?;
        if until.is_some_and(|until| until <= from) {
            return Ok(Vec::new());
        }
        // Skips the digest, whose key is empty and comes first.
        let start = if from.is_empty() {
            Bound::Excluded(DIGEST_KEY)
        } else {
            Bound::Included(from)
        };
        let range = (start, until.map_or(Bound::Unbounded, Bound::Excluded));
        self.call("scan", |database| {
            let entries = database.range::<&[u8], _>(range).take(limit);
            let entry = |entry: sled::Result<(sled::IVec, sled::IVec)>| {
                let (key, value) = entry?;
                self.eviction.after_scan(database, &key, value.len())?;
                Ok((key.to_vec(), value.to_vec()))
            };
            entries.map(entry).collect()
        })
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        let mut checkpoint_count = self.checkpoint_count.lock();
        self.failure.check()?;
        let batches = self.digest.read().batches;
        self.call("flush", Database::flush)?;
        self.file
            .sync_data()
            .map_err(|error| self.failure.fail("sync", error))?;
        checkpoint_count
            .raise(batches)
            .map_err(|error| self.failure.fail("record a checkpoint", error))
    }
}

impl fmt::Debug for SledTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("SledTable");
        debug
            .field("name", &self.name)
            .field("directory", &self.directory.path())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::FileExt;
    use std::time::{Duration, Instant};

    use super::*;

    /// Opens a table that was just closed. Retries, because sled's threads from the previous opening hold the
    /// lock until their writes finish, which may take long if the disk stalls.
    fn open(directory: &Path) -> OpenedTable {
        let options = SledOptions {
            name: "test",
            cache_bytes: 64 * 1024,
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            match SledTable::open(directory, options.clone()) {
                Err(TableError::Locked { .. }) if Instant::now() < deadline => std::thread::yield_now(),
                opened => return opened.unwrap(),
            }
        }
    }

    fn put(table: &SledTable, key: u32, value: &[u8]) -> Result<(), TableError> {
        let mut batch = Batch::new();
        batch.put(key.to_be_bytes(), value);
        table.apply(batch)
    }

    #[test]
    fn a_checkpoint_fsyncs_and_a_failed_fsync_is_final() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("table");
        let mut table = open(&directory).table;
        put(&table, 1, b"1").unwrap();
        table.checkpoint().unwrap();
        put(&table, 2, b"2").unwrap();
        // Injects a sync error by replacing the database file with a pipe, which cannot be synced.
        let (reader, _writer) = io::pipe().unwrap();
        let database = std::mem::replace(&mut table.file, File::from(OwnedFd::from(reader)));
        let first = table.checkpoint().unwrap_err();
        assert!(
            matches!(
                first,
                TableError::Failed {
                    operation: "sync",
                    ..
                }
            ),
            "{first}"
        );
        table.file = database;
        let later = [
            table.checkpoint(),
            table.get(b"1").map(drop),
            table.scan(b"", None, 1).map(drop),
            put(&table, 3, b"3"),
            table.apply(Batch::new()),
            table.rebuilt(),
        ];
        for result in later {
            assert_eq!(result.unwrap_err().to_string(), first.to_string());
        }
        assert_eq!(
            table.checkpoint_count.lock().batches(),
            1,
            "a failed checkpoint must not be counted"
        );
    }

    #[test]
    fn corruption_stops_an_open_table_and_is_detected_on_reopen() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("table");
        let table = open(&directory).table;
        // Ten pages for each of the 256 shards of sled's cache, because a shard never evicts its last page.
        for group in 0..300_u32 {
            let mut batch = Batch::new();
            for key in 0..100 {
                batch.put((group * 100 + key).to_be_bytes(), [group as u8; 400]);
            }
            table.apply(batch).unwrap();
        }
        table.checkpoint().unwrap();
        let file = File::options().write(true).open(directory.join("db")).unwrap();
        let length = file.metadata().unwrap().len() as usize;
        file.write_all_at(&vec![0xFF; length], 0).unwrap();
        let first = (0..30_000_u32)
            .find_map(|key| table.get(&key.to_be_bytes()).err())
            .unwrap();
        assert!(
            matches!(
                first,
                TableError::Failed {
                    operation: "read",
                    ..
                }
            ),
            "{first}"
        );
        assert_eq!(put(&table, 1, b"1").unwrap_err().to_string(), first.to_string());
        assert_eq!(table.checkpoint().unwrap_err().to_string(), first.to_string());
        drop(table);
        assert!(open(&directory).set_aside.is_some());
    }
}
