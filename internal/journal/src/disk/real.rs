//! The journal's directory on a real file system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile};

/// A directory of the file system. It is locked until this value is dropped, so that two processes cannot
/// write to the same journal.
#[derive(Debug)]
pub struct RealDisk {
    directory: PathBuf,
    handle: File,
    access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Write,
    ReadOnly,
}

impl RealDisk {
    /// Opens and locks the directory. A missing one is created durably.
    ///
    /// Fails with `ResourceBusy` if another process, or another `RealDisk` of this process, has locked the
    /// directory.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<RealDisk> {
        let directory = directory.into();
        create_durably(&directory)?;
        let handle = File::open(&directory)?;
        match handle.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("{} is in use by another process", directory.display());
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(RealDisk {
            directory,
            handle,
            access: Access::Write,
        })
    }

    /// Opens an existing directory for reads only: takes no lock, and refuses every change. For inspecting a
    /// journal that may be in use.
    pub fn open_read_only(directory: impl Into<PathBuf>) -> io::Result<RealDisk> {
        let directory = directory.into();
        let handle = File::open(&directory)?;
        Ok(RealDisk {
            directory,
            handle,
            access: Access::ReadOnly,
        })
    }

    fn writable_path(&self, name: &str) -> io::Result<PathBuf> {
        match self.access {
            Access::Write => Ok(self.directory.join(name)),
            Access::ReadOnly => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "opened for reading only",
            )),
        }
    }
}

impl Drop for RealDisk {
    fn drop(&mut self) {
        // Unlocked explicitly: a child process that is being spawned inherits a copy of the handle, which
        // would hold the lock until the child's `exec`.
        let _ = self.handle.unlock();
    }
}

/// Creates the directory with its missing parents, and syncs every directory that got a new entry.
fn create_durably(directory: &Path) -> io::Result<()> {
    // The direct parent is synced even if no directory is missing, because an earlier start may have crashed
    // before its sync.
    let mut parents = Vec::new();
    let mut path = directory;
    loop {
        let parent = match path.parent() {
            Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
            Some(parent) => parent,
            None => break,
        };
        parents.push(parent);
        if parent.exists() {
            break;
        }
        path = parent;
    }
    let existed = directory.is_dir();
    fs::create_dir_all(directory)?;
    for parent in parents.into_iter().rev() {
        match File::open(parent).and_then(|parent| parent.sync_all()) {
            Ok(()) => {}
            // An administrator may have made the directory in a parent that this user can enter but not read.
            Err(error) if existed && error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => {
                let text = format!("cannot sync the parent directory {}: {error}", parent.display());
                return Err(io::Error::new(error.kind(), text));
            }
        }
    }
    Ok(())
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.writable_path(name)?;
        Ok(Arc::new(RealFile(
            OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .open(path)?,
        )))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let write = self.access == Access::Write;
        let path = self.directory.join(name);
        Ok(Arc::new(RealFile(
            OpenOptions::new().read(true).write(write).open(path)?,
        )))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.writable_path(from)?, self.writable_path(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.writable_path(name)?)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

struct RealFile(File);

/// Maximum bytes of one write. Segments are zeroed in writes of megabytes. Without this limit, the kernel
/// would cache each such write as one large page (a folio), and each later write of a small record would
/// traverse that whole page.
const PIECE_BYTES: usize = 64 * 1024;

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut at = offset;
        for piece in bytes.chunks(PIECE_BYTES) {
            self.0.write_all_at(piece, at)?;
            at += piece.len() as u64;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_handle_does_not_keep_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(directory.path()).unwrap();
        let inherited = disk.handle.try_clone().unwrap();
        let refused = RealDisk::open(directory.path()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy);
        drop(disk);
        RealDisk::open(directory.path()).unwrap();
        drop(inherited);
    }
}
