//! The directory of a table: its lock and its marker, and how it is set aside when it is damaged.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::TableError;
use crate::sled_table::checkpoint_count::CHECKPOINT_COUNT_FILE;
use crate::sled_table::marker::{Marker, ParsedMarker};

/// sled's database file.
pub(crate) const DATABASE_FILE: &str = "db";

const MARKER_FILE: &str = "table.marker";
const NEW_MARKER_FILE: &str = "table.marker.new";

/// The suffix of a directory that was set aside, before its number.
const ASIDE: &str = ".damaged-";

/// Timeout for sled's own lock. After this process has closed a table, sled's threads hold the lock for some
/// milliseconds. If it is held for longer, the table counts as in use.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_millis(2);

const READ_BYTES: usize = 256 * 1024;

/// The directory of one table, locked as long as this value lives.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    parent: PathBuf,
    /// The lock file. It is beside the directory, so it stays in place when the directory is set aside.
    lock: File,
}

/// All files and directories of a table, including its own directory.
struct Tree {
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
}

/// The content of a directory before it is opened.
#[derive(Debug)]
pub(crate) enum Contents {
    /// The directory does not exist or is empty.
    Empty,
    /// A table whose creation was completed.
    Table(Marker),
    /// Files of a table without a readable marker: a crash interrupted the creation, or the marker is lost.
    Unfinished,
}

impl Directory {
    /// Locks the path of the directory, whether or not it exists, and creates its parents.
    pub(crate) fn claim(path: &Path) -> Result<Self, TableError> {
        let path = std::path::absolute(path).map_err(|error| TableError::open("locate", path, error))?;
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(TableError::open(
                "use as a table",
                path,
                "the path has no final component",
            ));
        };
        create_durably(parent)?;
        // Symbolic links are resolved, so that two paths of one directory have the same lock file.
        let resolved = match fs::canonicalize(&path) {
            Ok(resolved) => resolved,
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::canonicalize(parent)
                .map_err(|error| TableError::open("locate", parent, error))?
                .join(name),
            Err(error) => return Err(TableError::open("locate", path, error)),
        };
        let lock_path = suffixed(&resolved, ".lock");
        let lock = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&lock_path)
            .map_err(|error| TableError::open("create the lock file", &lock_path, error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(TableError::Locked { directory: resolved }),
            Err(TryLockError::Error(error)) => return Err(TableError::open("lock", lock_path, error)),
        }
        let parent = resolved.parent().map(Path::to_path_buf).unwrap_or_default();
        Ok(Self {
            path: resolved,
            parent,
            lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Inspects the directory. Refuses another table, and anything that is not a table.
    pub(crate) fn contents(&self, name: &str) -> Result<Contents, TableError> {
        let names = match names(&self.path) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::Empty),
            Err(error) => return Err(TableError::open("list", &self.path, error)),
        };
        let marker = match fs::read(self.path.join(MARKER_FILE)) {
            Ok(text) => Marker::read(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => ParsedMarker::Unreadable,
            Err(error) => return Err(TableError::open("read", self.path.join(MARKER_FILE), error)),
        };
        let found = match marker {
            ParsedMarker::Marker(marker) if marker.name == name => return Ok(Contents::Table(marker)),
            ParsedMarker::Marker(marker) => Marker::describe(&marker.name),
            ParsedMarker::OtherFormat(format) => format!("table of another version ({format})"),
            ParsedMarker::Unreadable if names.is_empty() => return Ok(Contents::Empty),
            ParsedMarker::Unreadable => {
                // Refuses foreign files, so that a mistyped path cannot cause a home directory to be set
                // aside.
                if let Some(entry) = names.into_iter().find(|name| !belongs_to_a_table(name)) {
                    return Err(TableError::NotATable {
                        directory: self.path.clone(),
                        entry,
                    });
                }
                return Ok(Contents::Unfinished);
            }
        };
        let expected = Marker::describe(name);
        Err(TableError::OtherTable {
            directory: self.path.clone(),
            expected,
            found,
        })
    }

    /// Waits until the threads of an earlier owner release sled's own lock. A timeout means that another
    /// program, which ignores our lock file, has the table open. The table must then be neither opened nor
    /// moved.
    pub(crate) fn await_release(&self) -> Result<(), TableError> {
        let path = self.path.join(DATABASE_FILE);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(TableError::open("open", path, error)),
        };
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match file.try_lock() {
                // Unlocked explicitly, as in `drop`: a child process may have inherited the handle.
                Ok(()) => {
                    let unlocked = file.unlock();
                    return unlocked.map_err(|error| TableError::open("unlock", path, error));
                }
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    std::thread::sleep(RELEASE_POLL)
                }
                Err(TryLockError::WouldBlock) => {
                    return Err(TableError::Locked {
                        directory: self.path.clone(),
                    });
                }
                Err(TryLockError::Error(error)) => return Err(TableError::open("lock", path, error)),
            }
        }
    }

    /// Removes incomplete snapshots, because sled would treat them as complete, and refuse to open the
    /// database. Everything in them is also in the database file.
    pub(crate) fn remove_half_written_snapshots(&self) -> Result<(), TableError> {
        let names = names(&self.path).map_err(|error| TableError::open("list", &self.path, error))?;
        for name in names
            .iter()
            .filter(|name| name.starts_with("snap.") && name.ends_with(".generating"))
        {
            let path = self.path.join(name);
            tracing::warn!(path = %path.display(), "removing a half-written snapshot");
            fs::remove_file(&path).map_err(|error| TableError::open("remove", path, error))?;
        }
        Ok(())
    }

    /// Reads every file to its end: sled treats a read error as the end of its log, and overwrites the rest
    /// of the log.
    ///
    /// The data stays in the page cache if it fits, so sled rarely has to read it from the disk again.
    pub(crate) fn check_readable(&self) -> Result<(), TableError> {
        let mut block = vec![0; READ_BYTES];
        for path in self.tree()?.files {
            let failed = |error: io::Error| {
                let reason = format!("{error}; the table is unchanged: check its disk, then restart");
                TableError::open("read", &path, reason)
            };
            let file = File::open(&path).map_err(failed)?;
            let mut offset = 0;
            loop {
                match file.read_at(&mut block, offset) {
                    Ok(0) => break,
                    Ok(read) => offset += read as u64,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(failed(error)),
                }
            }
        }
        Ok(())
    }

    /// The path of the most recently set-aside directory.
    pub(crate) fn last_set_aside(&self) -> Result<Option<PathBuf>, TableError> {
        Ok(self.last_aside_number()?.map(|number| self.aside_path(number)))
    }

    /// Renames the directory to its next free `.damaged-<n>`, and returns that path.
    pub(crate) fn set_aside(&self, reason: &str) -> Result<PathBuf, TableError> {
        let aside = self.aside_path(
            self.last_aside_number()?
                .map_or(1, |number| number.saturating_add(1)),
        );
        fs::rename(&self.path, &aside).map_err(|error| TableError::open("move aside", &self.path, error))?;
        sync(&self.parent)?;
        tracing::error!(
            directory = %self.path.display(),
            aside = %aside.display(),
            reason,
            "damaged table set aside; its owner must rebuild it"
        );
        Ok(aside)
    }

    fn aside_path(&self, number: u64) -> PathBuf {
        suffixed(&self.path, &format!("{ASIDE}{number}"))
    }

    /// The highest `<n>` of a directory that was set aside.
    fn last_aside_number(&self) -> Result<Option<u64>, TableError> {
        let siblings = names(&self.parent).map_err(|error| TableError::open("list", &self.parent, error))?;
        let prefix = suffixed(&self.path, ASIDE);
        let prefix = prefix.file_name().unwrap_or_default().to_string_lossy();
        let numbers = siblings
            .iter()
            .filter_map(|name| name.strip_prefix(&*prefix)?.parse().ok());
        Ok(numbers.max())
    }

    pub(crate) fn create(&self) -> Result<(), TableError> {
        create_durably(&self.path)
    }

    /// Syncs every file and directory of the table, because sled omits some of these syncs when it creates or
    /// recovers a database.
    pub(crate) fn sync_everything(&self) -> Result<(), TableError> {
        let tree = self.tree()?;
        tree.files
            .iter()
            .chain(&tree.directories)
            .try_for_each(|path| sync(path))?;
        sync(&self.parent)
    }

    fn tree(&self) -> Result<Tree, TableError> {
        let mut tree = Tree {
            files: Vec::new(),
            directories: Vec::new(),
        };
        let mut found = vec![self.path.clone()];
        while let Some(directory) = found.pop() {
            for name in names(&directory).map_err(|error| TableError::open("list", &directory, error))? {
                let path = directory.join(name);
                if path.is_dir() {
                    found.push(path)
                } else {
                    tree.files.push(path)
                }
            }
            tree.directories.push(directory);
        }
        Ok(tree)
    }

    /// Writes the marker, which completes the table. Everything else must already be synced.
    pub(crate) fn write_marker(&self, marker: &Marker) -> Result<(), TableError> {
        let new = self.path.join(NEW_MARKER_FILE);
        fs::write(&new, marker.to_text()).map_err(|error| TableError::open("write", &new, error))?;
        sync(&new)?;
        let path = self.path.join(MARKER_FILE);
        fs::rename(&new, &path).map_err(|error| TableError::open("rename", &new, error))?;
        sync(&self.path)
    }

    /// The path of a directory that was set aside, given its name from the marker.
    pub(crate) fn sibling_path(&self, name: &str) -> PathBuf {
        self.parent.join(name)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Unlocked explicitly: a child process that is being spawned inherits a copy of the handle, which
        // would hold the lock until the child's `exec`.
        let _ = self.lock.unlock();
    }
}

fn belongs_to_a_table(name: &str) -> bool {
    matches!(
        name,
        DATABASE_FILE | "conf" | "blobs" | MARKER_FILE | NEW_MARKER_FILE | CHECKPOINT_COUNT_FILE
    ) || name.starts_with("snap.")
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = fs::read_dir(directory)?
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    // Sorted, so that messages name the same entry in every run.
    names.sort();
    Ok(names)
}

/// Creates the directory and its missing parents. Each is durable before anything is created in it.
fn create_durably(directory: &Path) -> Result<(), TableError> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = directory.parent().unwrap_or(Path::new("/"));
    if parent != directory {
        create_durably(parent)?;
    }
    match fs::create_dir(directory) {
        Ok(()) => sync(parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
        Err(error) => Err(TableError::open("create", directory, error)),
    }
}

fn sync(path: &Path) -> Result<(), TableError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| TableError::open("sync", path, error))
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_handle_does_not_keep_the_lock() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("table");
        let directory = Directory::claim(&path).unwrap();
        let inherited = directory.lock.try_clone().unwrap();
        assert!(matches!(Directory::claim(&path), Err(TableError::Locked { .. })));
        drop(directory);
        Directory::claim(&path).unwrap();
        drop(inherited);
    }
}
