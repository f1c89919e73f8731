//! Opens, creates and verifies the database of a [`SledTable`](crate::SledTable).

use std::fs::File;
use std::io;

use crate::digest::Digest;
use crate::sled_table::checkpoint_count::CheckpointCount;
use crate::sled_table::database::Database;
use crate::sled_table::directory::{DATABASE_FILE, Directory};
use crate::sled_table::eviction::Eviction;
use crate::sled_table::handle::{SledFault, catch};
use crate::sled_table::log_end::{LogEnd, SEGMENT_BYTES};
use crate::{SledOptions, TableError};

/// The key of the digest. Callers cannot use the empty key.
pub(crate) const DIGEST_KEY: &[u8] = b"";

/// An open and verified database.
pub(crate) struct Store {
    pub(crate) database: Database,
    /// A handle of the database file for `sync_data`: sled's `flush` calls `sync_file_range`, which neither
    /// flushes the drive's cache nor writes the file's size. The handle stays open as long as the database,
    /// because the kernel reports a failed write-back only to handles that were open when it occurred.
    pub(crate) file: File,
    pub(crate) digest: Digest,
    pub(crate) checkpoint_count: CheckpointCount,
    pub(crate) log_end: LogEnd,
}

/// Why a database was not opened.
pub(crate) enum OpenFailure {
    /// The contents are damaged.
    Damaged(String),
    /// The directory is locked, or an I/O call has failed. The table must not be set aside.
    Refused(TableError),
}

impl Store {
    /// Creates an empty database, durably.
    pub(crate) fn create(directory: &Directory, options: &SledOptions) -> Result<Self, TableError> {
        let failed = |reason: String| TableError::open("create a table in", directory.path(), reason);
        directory.create()?;
        let checkpoint_count =
            CheckpointCount::create(directory.path()).map_err(|error| failed(error.to_string()))?;
        let digest = Digest::default();
        let database = catch(|| {
            let database = Database::open(options.name, config(directory, options))?;
            database.insert(DIGEST_KEY, digest.to_bytes().as_slice())?;
            database.flush()?;
            Ok(database)
        })
        .map_err(|fault| failed(fault.to_string()))?;
        let file = open_file(directory)?;
        directory.sync_everything()?;
        let log_end = LogEnd::of(&file, 0).map_err(|error| failed(error.to_string()))?;
        Ok(Self {
            log_end,
            database,
            file,
            digest,
            checkpoint_count,
        })
    }

    /// Opens a database and verifies all of its entries. It may be damaged even if sled opens it without an
    /// error or a panic: sled drops unreadable data at the end of its log, and does not check older pages.
    pub(crate) fn open(directory: &Directory, options: &SledOptions) -> Result<Self, OpenFailure> {
        let mut checkpoint_count =
            CheckpointCount::open(directory.path()).map_err(|error| classify_io_error(directory, &error))?;
        let recovered = catch(|| {
            let database = Database::open(options.name, config(directory, options))?;
            let found = read_everything(&database)?;
            database.flush()?;
            Ok((database, found))
        });
        let (database, found) = match recovered {
            Ok(recovered) => recovered,
            Err(SledFault::Error(sled::Error::Io(error))) => {
                return Err(classify_io_error(directory, &error));
            }
            Err(fault) => return Err(OpenFailure::Damaged(fault.to_string())),
        };
        let digest = compare(&found, &checkpoint_count).map_err(OpenFailure::Damaged)?;
        let file = open_file(directory).map_err(OpenFailure::Refused)?;
        // sled's recovery has written to the files, and the data that it has recovered may not be synced.
        directory.sync_everything().map_err(OpenFailure::Refused)?;
        checkpoint_count
            .raise(digest.batches)
            .map_err(|error| classify_io_error(directory, &error))?;
        let log_end =
            LogEnd::of(&file, found.largest).map_err(|error| classify_io_error(directory, &error))?;
        Ok(Self {
            log_end,
            database,
            file,
            digest,
            checkpoint_count,
        })
    }
}

fn config(directory: &Directory, options: &SledOptions) -> sled::Config {
    sled::Config::new()
        .path(directory.path())
        .cache_capacity(options.cache_bytes.max(SledOptions::MIN_CACHE_BYTES))
        .segment_size(SEGMENT_BYTES)
        // No periodic flush: checkpoints make changes durable, and writes also trigger the clean-up of
        // half-empty segments. In addition, if a sync failed on sled's flush thread, sled would log the error
        // but not return it.
        .flush_every_ms(None)
}

fn open_file(directory: &Directory) -> Result<File, TableError> {
    let path = directory.path().join(DATABASE_FILE);
    File::open(&path).map_err(|error| TableError::open("open", path, error))
}

struct StoredContents {
    /// The digest stored among the entries.
    stored: Option<Digest>,
    /// The digest calculated from the entries.
    counted: Digest,
    /// The largest value, in bytes.
    largest: usize,
}

fn read_everything(database: &Database) -> sled::Result<StoredContents> {
    let mut found = StoredContents {
        stored: None,
        counted: Digest::default(),
        largest: 0,
    };
    let eviction = Eviction::default();
    for entry in database.iter() {
        let (key, value) = entry?;
        eviction.after_scan(database, &key, value.len())?;
        if key == DIGEST_KEY {
            found.stored = Digest::from_bytes(&value)
        } else {
            found.counted.add(&key, &value);
            found.largest = found.largest.max(value.len());
        }
    }
    Ok(found)
}

/// Compares the contents with their digest and with the last checkpoint. Returns the digest, or a description
/// of the damage.
fn compare(found: &StoredContents, checkpoint_count: &CheckpointCount) -> Result<Digest, String> {
    let Some(digest) = found.stored else {
        return Err("the digest of its contents is missing".to_owned());
    };
    let counted = &found.counted;
    if (digest.entries, digest.sum) != (counted.entries, counted.sum) {
        let (found, expected) = (counted.entries, digest.entries);
        return Err(format!(
            "its contents do not match their digest ({found} entries, {expected} expected)"
        ));
    }
    if digest.batches < checkpoint_count.batches() {
        let (found, expected) = (digest.batches, checkpoint_count.batches());
        return Err(format!(
            "it ends at batch {found}, but batch {expected} was durable"
        ));
    }
    Ok(digest)
}

/// Decides whether an error means that the contents are damaged. Other errors of the operating system, such
/// as missing permissions, space or file descriptors, or a broken device, must not set the table aside. When
/// sled reads damaged data, its errors have one of the kinds below.
fn classify_io_error(directory: &Directory, error: &io::Error) -> OpenFailure {
    let text = error.to_string();
    if text.contains("could not acquire lock") {
        return OpenFailure::Refused(TableError::Locked {
            directory: directory.path().to_path_buf(),
        });
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::InvalidData
        | io::ErrorKind::NotFound
        | io::ErrorKind::Other => OpenFailure::Damaged(text),
        _ => OpenFailure::Refused(TableError::open("open the table", directory.path(), text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_caused_by_the_contents_are_damage() {
        let parent = tempfile::tempdir().unwrap();
        let directory = Directory::claim(&parent.path().join("table")).unwrap();
        let damaged =
            |error: io::Error| matches!(classify_io_error(&directory, &error), OpenFailure::Damaged(_));
        for kind in [
            io::ErrorKind::UnexpectedEof,
            io::ErrorKind::InvalidData,
            io::ErrorKind::NotFound,
        ] {
            assert!(damaged(kind.into()), "{kind}");
        }
        assert!(damaged(io::Error::other("encountered torn segment")));
        // Linux's numbers of: input/output error, too many open files, permission denied, no space left.
        for number in [5, 24, 13, 28] {
            assert!(!damaged(io::Error::from_raw_os_error(number)), "errno {number}");
        }
        assert!(!damaged(io::Error::other("could not acquire lock on \"db\"")));
    }
}
