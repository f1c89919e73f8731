//! Creates and removes segment files. Each step is durable before the next one begins.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::Disk;
use crate::error::JournalFailure;
use crate::format::file_names::FileNames;
use crate::format::segment::{Segment, initial_bytes};
use crate::mutants::{self, Mutant};

/// Bytes that are zeroed between two syncs. A single sync of a whole segment would delay the journal's forced
/// writes.
const ZERO_CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// The directory of one journal.
#[derive(Clone)]
pub(crate) struct SegmentDirectory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) journal: &'static str,
    pub(crate) names: FileNames,
    pub(crate) segment_bytes: u64,
    /// Set when the journal closes; cancels the creation of a segment.
    pub(crate) closing: Arc<AtomicBool>,
}

impl SegmentDirectory {
    /// Creates a segment, preallocated to its full length and durable. `None` if the journal was closed
    /// meanwhile.
    pub(crate) fn create_segment(&self, number: u64) -> Result<Option<Segment>, JournalFailure> {
        let temporary = self.names.temporary(number);
        let name = self.names.segment(number);
        let file = self.with_context("create", &temporary, self.disk.create(&temporary))?;
        let zeros = vec![0; ZERO_CHUNK_BYTES.min(self.segment_bytes as usize)];
        let mut offset = 0;
        while offset < self.segment_bytes {
            if self.closing.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let length = (self.segment_bytes - offset).min(zeros.len() as u64);
            self.with_context(
                "write",
                &temporary,
                file.write_at(&zeros[..length as usize], offset),
            )?;
            offset += length;
            if offset < self.segment_bytes {
                self.with_context("sync", &temporary, file.sync_data())?;
            }
        }
        self.with_context(
            "write",
            &temporary,
            file.write_at(&initial_bytes(number, self.segment_bytes), 0),
        )?;
        self.with_context("sync", &temporary, file.sync_all())?;
        self.with_context("rename", &temporary, self.disk.rename(&temporary, &name))?;
        if !mutants::is_on(Mutant::M26) {
            self.with_context("sync the directory of", &name, self.disk.sync_directory())?;
        }
        Ok(Some(Segment {
            number,
            name: name.into(),
            file,
            length: self.segment_bytes,
        }))
    }

    /// Removes a segment, and syncs the directory. Without the sync, a power loss could undo this removal and
    /// keep a later one, which would leave a gap.
    pub(crate) fn remove_segment(&self, number: u64) -> Result<(), JournalFailure> {
        let name = self.names.segment(number);
        self.with_context("remove", &name, self.disk.remove(&name))?;
        self.with_context("sync the directory of", &name, self.disk.sync_directory())
    }

    /// The failure to report when the preallocation thread has ended without sending an error.
    pub(crate) fn allocator_ended(&self, number: u64) -> JournalFailure {
        let error = io::Error::other("the segment preallocation thread has ended");
        JournalFailure::new(self.journal, "create", &self.names.segment(number), error)
    }

    /// Adds the operation and the file to an error of the disk.
    pub(crate) fn with_context<T>(
        &self,
        operation: &'static str,
        file: &str,
        result: io::Result<T>,
    ) -> Result<T, JournalFailure> {
        result.map_err(|error| JournalFailure::new(self.journal, operation, file, error))
    }
}
