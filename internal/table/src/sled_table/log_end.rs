//! Detects that sled's log has reached another segment, which requires a checkpoint.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::Batch;

/// The size of a segment of sled's log. sled writes whole pages: leaves and index pages. It splits a page at
/// the next access after the page has exceeded 16 values or 256 keys. Pages larger than a quarter of a
/// segment go to files that it never syncs. With this size, the largest page and the largest batch that the
/// limits allow fit into the log.
pub(crate) const SEGMENT_BYTES: usize = 8 * 1024 * 1024;

/// Bytes by which the log may grow between two checks. The value is less than a segment, so that no segment
/// is missed. It is large enough for many small batches, because each check makes sled write its buffers.
const CHECK_BYTES: usize = SEGMENT_BYTES / 2;

/// A check reads the header of every segment. In a larger file that costs more than the checkpoint that it may
/// save.
const MAX_CHECKED_BYTES: u64 = 512 * SEGMENT_BYTES as u64;

/// The overhead of a change in the log, in bytes.
const CHANGE_BYTES: usize = 64;

/// Write amplification: the average number of entries that sled writes for each change. It exceeds one
/// because sled also rewrites whole pages, and relocates pages to reclaim segments.
const ENTRIES: usize = 4;

/// Tracks the last segment of sled's log, so that the table writes a checkpoint for each segment.
///
/// sled treats all of its writes as durable: the header of each segment declares the earlier segments
/// durable, and sled reuses segments whose pages it has written elsewhere. If a power loss then destroys a
/// segment on which others depend, sled recovers only the state that it had when it was last opened. One
/// checkpoint for each segment is enough: after a checkpoint in segment n, sled does not depend on unsynced
/// data until it has filled segment n + 1.
#[derive(Debug)]
pub(crate) struct LogEnd {
    segment: u64,
    /// The estimated growth since the last check, in bytes.
    grown: usize,
    /// The largest value that the table has had, in bytes.
    largest: usize,
}

impl LogEnd {
    /// Reads the end of the log. The whole log must already be durable.
    pub(crate) fn of(file: &File, largest: usize) -> io::Result<Self> {
        Ok(Self {
            segment: last_segment(file)?,
            grown: 0,
            largest,
        })
    }

    /// Adds the next batch to the estimated growth. True if [`has_moved`](Self::has_moved) has to be called
    /// before the batch is applied.
    pub(crate) fn is_due(&mut self, batch: &Batch) -> bool {
        let values = batch.changes().filter_map(|(_, value)| value);
        self.largest = values.map(<[u8]>::len).fold(self.largest, usize::max);
        // One more change, for the digest.
        let changes = batch.len() + 1;
        let growth = batch.bytes() + changes * (CHANGE_BYTES + ENTRIES * self.largest);
        let due = self.grown + growth >= CHECK_BYTES;
        self.grown = if due { growth } else { self.grown + growth };
        due
    }

    /// Whether the log may have reached another segment since the last check. Call sled's `flush` first,
    /// because the file lacks the data in sled's buffers.
    pub(crate) fn has_moved(&mut self, file: &File) -> io::Result<bool> {
        if file.metadata()?.len() > MAX_CHECKED_BYTES {
            return Ok(true);
        }
        let before = std::mem::replace(&mut self.segment, last_segment(file)?);
        Ok(self.segment != before)
    }
}

/// The number of the last segment. Segments are in any order in the file; each begins with a checksum and its
/// position in the log.
fn last_segment(file: &File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let mut last = 0;
    for offset in (0..length).step_by(SEGMENT_BYTES) {
        let mut header = [0; 12];
        match file.read_exact_at(&mut header, offset) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
            Err(error) => return Err(error),
        }
        let [_, _, _, _, position @ ..] = header;
        // sled stores the position with its bits flipped, so that a range of zeros is not a valid position.
        let position = u64::from_le_bytes(position) ^ 0x7FFF_FFFF_FFFF_FFFF;
        if position.is_multiple_of(SEGMENT_BYTES as u64) {
            last = last.max(position / SEGMENT_BYTES as u64);
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_file_gets_a_checkpoint_instead_of_a_search() {
        let file = tempfile::tempfile().unwrap();
        let mut end = LogEnd::of(&file, 0).unwrap();
        for (length, has_moved) in [(MAX_CHECKED_BYTES, false), (MAX_CHECKED_BYTES + 1, true)] {
            file.set_len(length).unwrap();
            assert_eq!(end.has_moved(&file).unwrap(), has_moved);
        }
    }
}
