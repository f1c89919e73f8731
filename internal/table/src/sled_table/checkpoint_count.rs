//! The number of batches that the last checkpoint covers, stored in a file beside sled's files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::digest::mix;

/// The name of the file in the directory of a table.
pub(crate) const CHECKPOINT_COUNT_FILE: &str = "table.floor";

const BYTES: usize = 16;

/// The minimum number of batches that the table must have. A table with fewer has lost a checkpoint, even if
/// its remaining contents are consistent.
///
/// Written after the checkpoint is on disk, so it is never ahead of the table. The file is not synced: after
/// a power loss its count may be lower, and then detects fewer losses.
#[derive(Debug)]
pub(crate) struct CheckpointCount {
    file: File,
    batches: u64,
}

impl CheckpointCount {
    /// Creates the file for an empty table. The caller syncs it with the rest of the directory.
    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        let path = directory.join(CHECKPOINT_COUNT_FILE);
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        let mut checkpoint_count = Self { file, batches: 0 };
        checkpoint_count.write(0)?;
        Ok(checkpoint_count)
    }

    /// Opens the file. An error of kind `InvalidData` or `UnexpectedEof` means that it is damaged.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .open(directory.join(CHECKPOINT_COUNT_FILE))?;
        let mut bytes = [0; BYTES];
        file.read_exact_at(&mut bytes, 0)?;
        // The count is overwritten in place within one sector, so a crash cannot tear it, and a checksum
        // mismatch means damage.
        let (batches, check) = (
            u128::from_le_bytes(bytes) as u64,
            (u128::from_le_bytes(bytes) >> 64) as u64,
        );
        if check != mix(batches) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("checksum mismatch in {CHECKPOINT_COUNT_FILE}"),
            ));
        }
        Ok(Self { file, batches })
    }

    pub(crate) fn batches(&self) -> u64 {
        self.batches
    }

    /// Raises the count. A checkpoint of that many batches must be on disk.
    pub(crate) fn raise(&mut self, batches: u64) -> io::Result<()> {
        assert!(batches >= self.batches, "the checkpoint count must not decrease");
        if batches == self.batches {
            Ok(())
        } else {
            self.write(batches)
        }
    }

    fn write(&mut self, batches: u64) -> io::Result<()> {
        let value = u128::from(batches) | (u128::from(mix(batches)) << 64);
        self.file.write_all_at(&value.to_le_bytes(), 0)?;
        self.batches = batches;
        Ok(())
    }
}
