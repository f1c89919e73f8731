//! The file system operations that a journal needs.

pub(crate) mod real;
pub(crate) mod simulated;
mod simulated_file;
pub(crate) mod simulated_machine;

use std::io;
use std::sync::Arc;

/// One directory of files. Names are plain file names.
///
/// All IO of a journal goes through this trait, so the same code runs on a [`RealDisk`](crate::RealDisk) and
/// on a [`SimulatedDisk`](crate::SimulatedDisk), which injects lost writes, torn writes and errors.
pub trait Disk: Send + Sync + 'static {
    /// The names of all files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file; fails with `AlreadyExists` if the name is taken.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file that exists.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames the file `from` to `to`, replacing a file of that name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Open handles can still read it.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes every earlier create, rename and remove survive a power loss.
    fn sync_directory(&self) -> io::Result<()>;
}

/// An open file, read and written at explicit offsets. It grows when it is written past its end; the journal
/// never shortens one.
pub trait DiskFile: Send + Sync + 'static {
    /// The length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Fills the whole buffer from `offset`; fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`. Until a sync has returned, a power loss may lose any part of the
    /// write.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the bytes written so far survive a power loss (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the bytes and the file's metadata survive a power loss (`fsync`).
    fn sync_all(&self) -> io::Result<()>;
}
