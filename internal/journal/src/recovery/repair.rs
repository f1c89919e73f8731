//! Repairs a scanned journal before the first append: zeroes the bytes after the tail, and makes the records
//! before the tail durable.

use crate::error::JournalFailure;
use crate::format::frame::{self, Address, Content};
use crate::format::segment::{self, Segment};
use crate::format::segment_directory::SegmentDirectory;
use crate::recovery::scanned_journal::{ScannedJournal, ScannedSegment};

const CHUNK_BYTES: u64 = 1024 * 1024;

impl ScannedJournal {
    /// Removes temporary files, zeroes all bytes after the tail, rewrites records that may not be durable,
    /// and seals the journal.
    pub(crate) fn repair(self, directory: &SegmentDirectory) -> Result<ScannedJournal, JournalFailure> {
        for temporary in &self.temporaries {
            directory.with_context("remove", temporary, directory.disk.remove(temporary))?;
        }
        // The last writer may have crashed between the rename of a segment and the sync of the directory.
        let newest = self
            .segments
            .last()
            .map_or("the journal", |newest| &newest.index.segment.name);
        directory.with_context("sync the directory of", newest, directory.disk.sync_directory())?;
        let Some(tail) = self.scan.tail else {
            return Ok(self);
        };
        let mut touched = Vec::new();
        for scanned in &self.segments {
            let zeroed = self.zero_tail(directory, scanned, tail.address)?;
            let rewritten = self.rewrite_unproven(directory, scanned)?;
            if zeroed || rewritten {
                touched.push(&scanned.index.segment);
            }
        }
        for segment in touched {
            directory.with_context("sync", &segment.name, segment.file.sync_data())?;
        }
        self.seal(directory, tail.address)?;
        Ok(self)
    }

    /// Writes zeros over all bytes after the tail, even if they read as zero. If an earlier recovery failed
    /// to sync its zeros, they may exist only in the page cache, in pages marked as clean. After a power
    /// loss, torn records could then reappear after acknowledged ones.
    fn zero_tail(
        &self,
        directory: &SegmentDirectory,
        scanned: &ScannedSegment,
        tail: Address,
    ) -> Result<bool, JournalFailure> {
        let segment = &scanned.index.segment;
        if segment.number < tail.segment {
            return Ok(false);
        }
        if let Some(leftover) = &scanned.scan.leftover {
            tracing::warn!(
                journal = directory.journal,
                file = %segment.name,
                from = leftover.start,
                until = leftover.end,
                last = %self.scan.last,
                "torn tail: zeroing writes that were never acknowledged"
            );
        }
        // Keeps a seal after the last record: without it, damage to that record would look like a torn tail.
        let from = match segment.number == tail.segment {
            true if self.scan.is_sealed() => tail.offset + segment::SEAL_BYTES,
            true => tail.offset,
            false => segment::HEADER_BYTES,
        };
        zero(directory, segment, from, segment.length)?;
        Ok(true)
    }

    /// Rewrites every record that is not proven to be durable. After a failed sync, the record may exist only
    /// in the page cache, in pages marked as clean, which another sync would not write.
    fn rewrite_unproven(
        &self,
        directory: &SegmentDirectory,
        scanned: &ScannedSegment,
    ) -> Result<bool, JournalFailure> {
        let segment = &scanned.index.segment;
        if self.scan.is_sealed() {
            return Ok(false);
        }
        let Some((until, _)) = scanned.scan.end else {
            return Ok(false);
        };
        let from = match self.proven_until() {
            Some(address) if address.segment > segment.number => return Ok(false),
            Some(address) if address.segment == segment.number => address.offset,
            Some(_) | None => segment::HEADER_BYTES,
        };
        let mut offset = from;
        while offset < until {
            let mut bytes = vec![0; (until - offset).min(CHUNK_BYTES) as usize];
            directory.with_context("read", &segment.name, segment.file.read_at(&mut bytes, offset))?;
            directory.with_context("write", &segment.name, segment.file.write_at(&bytes, offset))?;
            offset += bytes.len() as u64;
        }
        Ok(from < until)
    }

    /// The end of the last record that is proven to be durable. `None` if no open segment contains such a
    /// record.
    fn proven_until(&self) -> Option<Address> {
        let proven = self.scan.proof?.sequence;
        let index = self.segments.iter().map(|scanned| &scanned.index);
        let index = index
            .rev()
            .find(|index| index.first <= proven && proven < index.end())?;
        let location = index.records[proven.distance_from(index.first)];
        let offset = u64::from(location.offset) + u64::from(location.bytes);
        Some(Address {
            segment: index.segment.number,
            offset,
        })
    }

    fn seal(&self, directory: &SegmentDirectory, tail: Address) -> Result<(), JournalFailure> {
        let mut segments = self.segments.iter().map(|scanned| &scanned.index.segment);
        let Some(segment) = segments.find(|segment| segment.number == tail.segment) else {
            unreachable!("the tail lies in a segment that was read");
        };
        let (last, mut bytes) = (self.scan.last, Vec::new());
        frame::encode(&mut bytes, tail, self.scan.chain, last, last, Content::Seal);
        directory.with_context("write", &segment.name, segment.file.write_at(&bytes, tail.offset))?;
        directory.with_context("sync", &segment.name, segment.file.sync_data())
    }
}

fn zero(
    directory: &SegmentDirectory,
    segment: &Segment,
    from: u64,
    until: u64,
) -> Result<(), JournalFailure> {
    let zeros = vec![0; (until - from).min(CHUNK_BYTES) as usize];
    let mut offset = from;
    while offset < until {
        let length = (until - offset).min(CHUNK_BYTES);
        let result = segment.file.write_at(&zeros[..length as usize], offset);
        directory.with_context("write", &segment.name, result)?;
        offset += length;
    }
    Ok(())
}
