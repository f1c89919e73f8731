//! A fast start: recovery skips the oldest segments, and verifies them after the journal is open.
//!
//! An owner usually has most of its records elsewhere, too, such as in a table, and says so with a
//! [`ReplayHint`]. Recovery then reads only the first frame of such a segment, unless the owner wants one of
//! its records replayed. Damage to a skipped segment is harmless as long as the owner has its records
//! elsewhere. [`DeferredCheck::check_next`] detects the damage before a full replay needs the segment.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use crate::error::OpenError;
use crate::format::frame::{Address, Frame, FrameKind};
use crate::format::scan::Scan;
use crate::format::segment::{self, Segment};
use crate::format::segment_directory::SegmentDirectory;
use crate::format::segment_index::SegmentStart;
use crate::journal::Journal;
use crate::options::Options;
use crate::recovery::segment_reader::{SegmentReader, read_segment};
use crate::sequence::Sequence;

/// A replay hint: the records that the owner has stored elsewhere. Recovery does not replay them, and reads
/// only the beginning of their segments.
///
/// Only for owners that never truncate the journal: a wanted record is replayed even if a truncation among
/// the skipped records has removed it.
pub struct ReplayHint<'a> {
    /// The position from which all records are replayed.
    pub from: Sequence,
    /// Earlier records that are also replayed, unless they were released since.
    pub also: BTreeSet<Sequence>,
    /// Records before this one may have been released. Use the result of
    /// [`Journal::first`](crate::Journal::first) when the hint is taken, or the landmark if that is earlier.
    /// Recovery reads later releases from the journal itself. If this value marks a record after the landmark
    /// as released, recovery returns [`OpenError::Unfamiliar`].
    pub released: Sequence,
    /// The position of a record that ties the hint to its journal. It must be at or after `from`, and durable
    /// when the hint is taken.
    pub landmark: Sequence,
    /// Returns whether the payload found at `landmark` is the expected one. This detects a hint that belongs
    /// to another journal.
    pub recognise: &'a dyn Fn(&[u8]) -> bool,
}

impl ReplayHint<'_> {
    pub(crate) fn wants(&self, sequence: Sequence) -> bool {
        sequence >= self.from || self.also.contains(&sequence)
    }

    pub(crate) fn mismatch_error(&self, options: &Options) -> OpenError {
        OpenError::Unfamiliar {
            journal: options.name,
            sequence: self.landmark,
        }
    }

    pub(crate) fn wants_some_of(&self, records: Range<Sequence>) -> bool {
        records.end > self.from || (records.start < records.end && self.also.range(records).next().is_some())
    }
}

/// Bytes that one call of `check_next` reads. Reading a whole segment in one call would delay the journal's
/// forced writes.
const CHUNK_BYTES: usize = 1024 * 1024;

/// The segments that [`Journal::open_as_known`] left unread, to be verified with
/// [`check_next`](Self::check_next).
pub struct DeferredCheck {
    directory: SegmentDirectory,
    options: Options,
    /// The unread segments, oldest first, followed by the first segment that was read.
    heads: VecDeque<SegmentHead>,
    /// The reader of the oldest unread segment, if the segment was partially read.
    reader: Option<SegmentReader>,
}

/// The content of a segment's first frame.
#[derive(Clone, Copy)]
struct SegmentHead {
    start: SegmentStart,
    /// The checksum of the last chained frame before the segment.
    previous: u32,
}

impl DeferredCheck {
    /// Defers nothing: recovery reads every segment.
    pub(crate) fn empty(directory: &SegmentDirectory, options: &Options) -> DeferredCheck {
        DeferredCheck {
            directory: directory.clone(),
            options: options.clone(),
            heads: VecDeque::new(),
            reader: None,
        }
    }

    /// Chooses the segments whose reading can be deferred.
    ///
    /// The record `hint.from` and all earlier ones are durable, so frames of a torn group can only have later
    /// positions. Therefore that record is in the last segment that begins at or before `hint.from`. Recovery
    /// reads from one segment earlier, because the earlier segment's seal may be the only proof that the
    /// following records were durable.
    pub(crate) fn plan(
        directory: &SegmentDirectory,
        options: &Options,
        numbers: &[u64],
        hint: &ReplayHint<'_>,
    ) -> Result<DeferredCheck, OpenError> {
        // Rejects a hint that marks records after the landmark as released. The owner does not have them, and
        // the replay would skip them even if they are still in the journal.
        if hint.released > hint.landmark.next() {
            return Err(hint.mismatch_error(options));
        }
        let mut heads = Vec::with_capacity(numbers.len());
        for number in numbers {
            heads.push(read_head(directory, options, *number)?);
        }
        // Fails early if the landmark precedes the oldest segment: the scan would read every segment without
        // finding it.
        let oldest = heads.first().copied().flatten();
        if oldest.is_some_and(|oldest| oldest.start.first > hint.landmark) {
            return Err(hint.mismatch_error(options));
        }
        let is_before = |head: &Option<SegmentHead>| head.is_some_and(|head| head.start.first <= hint.from);
        let position = heads.iter().rposition(is_before).unwrap_or(0);
        let mut unread = DeferredCheck::empty(directory, options);
        for (number, head) in numbers.iter().zip(heads).take(position) {
            let last = unread.heads.back();
            let follows = |head: &SegmentHead| last.is_none_or(|last| last.start.first <= head.start.first);
            let Some(head) = head.filter(follows) else {
                let file = directory.names.segment(*number);
                return Err(options.unusable_segment(&file, "its first frame is damaged".to_string()));
            };
            unread.heads.push_back(head);
        }
        Ok(unread)
    }

    /// The unread segments, oldest first.
    pub(crate) fn segments(&self) -> Vec<SegmentStart> {
        let count = self.heads.len().saturating_sub(1);
        self.heads.iter().take(count).map(|head| head.start).collect()
    }

    /// Verifies those unread segments that contain a record to be replayed.
    pub(crate) fn check_wanted(&self, hint: &ReplayHint<'_>) -> Result<(), OpenError> {
        for (head, next) in self.heads.iter().zip(self.heads.iter().skip(1)) {
            if hint.wants_some_of(head.start.first..next.start.first) {
                let (segment, bytes) = read_segment(&self.directory, &self.options, head.start.number)?;
                self.verify(&segment, &bytes, *next)?;
            }
        }
        Ok(())
    }

    /// Reads up to 1 MiB of the oldest unread segment that has not been released. Verifies the segment after
    /// its last chunk. Returns false if no segment is left.
    ///
    /// An error means that the segment is damaged or cannot be read. The journal remains usable, and the next
    /// call continues with the next segment.
    pub fn check_next(&mut self, journal: &Journal) -> Result<bool, OpenError> {
        while let (Some(head), Some(next)) = (self.heads.front().copied(), self.heads.get(1).copied()) {
            let checked = self.check_chunk(head, next);
            // Checked after the read, because a read error does not matter if the segment was released and
            // removed during the read.
            let is_kept = journal.has_segment(head.start.number);
            if is_kept && matches!(checked, Ok(false)) {
                return Ok(true);
            }
            self.heads.pop_front();
            self.reader = None;
            if is_kept {
                return checked;
            }
        }
        Ok(false)
    }

    /// True if the whole segment was read and is valid.
    fn check_chunk(&mut self, head: SegmentHead, next: SegmentHead) -> Result<bool, OpenError> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => SegmentReader::open(&self.directory, &self.options, head.start.number)?,
        };
        if !reader.read_chunk(&self.directory, CHUNK_BYTES)? {
            self.reader = Some(reader);
            return Ok(false);
        }
        let (segment, bytes) = reader.finish(&self.options)?;
        self.verify(&segment, &bytes, next)?;
        Ok(true)
    }

    /// Returns an error unless the first frame of `next` chains to the last valid frame of `segment`.
    fn verify(&self, segment: &Segment, bytes: &[u8], next: SegmentHead) -> Result<(), OpenError> {
        let mut scan = Scan::default();
        scan.read(segment.number, bytes, &mut |_, _, _| ());
        if scan.last.next() == next.start.first && scan.chain == next.previous {
            return Ok(());
        }
        Err(OpenError::Damaged {
            journal: self.options.name,
            file: segment.name.to_string(),
            offset: scan
                .tail
                .map_or(segment::HEADER_BYTES, |tail| tail.address.offset),
            last_good: scan.last,
            proven: next.start.first.previous(),
            proof_file: self.directory.names.segment(next.start.number),
            proof_offset: segment::HEADER_BYTES,
            repair: self.options.repair,
        })
    }
}

/// Reads the first frame of a segment. `None` if the segment was only preallocated, or the frame is damaged.
fn read_head(
    directory: &SegmentDirectory,
    options: &Options,
    number: u64,
) -> Result<Option<SegmentHead>, OpenError> {
    let name = directory.names.segment(number);
    let file = directory.with_context("open", &name, directory.disk.open(&name))?;
    let length = directory.with_context("read", &name, file.length())?;
    let mut bytes = vec![0; length.min(segment::HEAD_BYTES) as usize];
    directory.with_context("read", &name, file.read_at(&mut bytes, 0))?;
    segment::check_header(&bytes, number, length)
        .map_err(|fault| options.unusable_segment(&name, fault.to_string()))?;
    let address = Address {
        segment: number,
        offset: segment::HEADER_BYTES,
    };
    let begin = Frame::decode(&bytes[segment::HEADER_BYTES as usize..], address);
    let begin = begin.filter(|frame| frame.kind == FrameKind::Begin);
    Ok(begin.map(|frame| SegmentHead {
        start: SegmentStart {
            number,
            first: frame.sequence.next(),
        },
        previous: frame.previous,
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::format::file_names::{FileKind, FileNames};
    use crate::{Disk as _, Sequence, SimulatedDisk, Step};

    #[test]
    fn a_released_landmark_is_detected_before_any_segment_is_read() {
        let options = Options {
            segment_bytes: 4096,
            max_record_bytes: 2048,
            reads_back: false,
            ..Options::new("test journal")
        };
        let disk = SimulatedDisk::new();
        let (journal, mut writer) =
            Journal::open(Arc::new(disk.clone()), options.clone(), &mut |_, _| Ok(())).unwrap();
        for _ in 0..8 {
            journal.append(vec![b'x'; 1900], |_| ()).unwrap();
        }
        while writer.step() != Step::Idle {}
        journal.release_before(Sequence::new(7));
        while writer.step() != Step::Idle {}
        let directory = SegmentDirectory {
            disk: Arc::new(disk.clone()),
            journal: options.name,
            names: FileNames::new(options.name),
            segment_bytes: options.segment_bytes,
            closing: Arc::default(),
        };
        let number = |file: &String| match directory.names.read(file) {
            FileKind::Segment(number) => Some(number),
            FileKind::Temporary | FileKind::Foreign | FileKind::Other => None,
        };
        let numbers: Vec<u64> = disk.list().unwrap().iter().filter_map(number).collect();
        let plan = |landmark| {
            let hint = ReplayHint {
                from: landmark,
                also: BTreeSet::new(),
                released: Sequence::FIRST,
                landmark,
                recognise: &|_| unreachable!("no record is inspected"),
            };
            DeferredCheck::plan(&directory, &options, &numbers, &hint)
        };
        assert!(matches!(
            plan(Sequence::new(2)),
            Err(OpenError::Unfamiliar { .. })
        ));
        assert!(plan(Sequence::new(8)).is_ok());
    }
}
