//! The scan of a journal when it is opened: reads every segment that the replay hint does not cover, changes
//! nothing, and returns an error for damage.

use crate::error::OpenError;
use crate::format::file_names::{FileKind, FileNames};
use crate::format::frame::FrameKind;
use crate::format::scan::{FrameRole, Scan, SegmentScan};
use crate::format::segment_directory::SegmentDirectory;
use crate::format::segment_index::{Extent, SegmentIndex, SegmentStart};
use crate::mutants::{self, Mutant};
use crate::options::Options;
use crate::recovery::deferred_check::{DeferredCheck, ReplayHint};
use crate::recovery::segment_reader::read_segment;
use crate::sequence::Sequence;
use crate::write::truncations::Truncations;

pub(crate) struct ScannedJournal {
    /// The oldest segments, whose files are not kept open. Empty if the option `reads_back` is set.
    pub(crate) closed: Vec<SegmentStart>,
    /// The other segments, whose files are open.
    pub(crate) segments: Vec<ScannedSegment>,
    /// Segments whose creation was interrupted.
    pub(crate) temporaries: Vec<String>,
    pub(crate) scan: Scan,
    pub(crate) truncated: Truncations,
    /// Whether the hint's `recognise` accepted the payload at the landmark.
    recognised: bool,
    pub(crate) unread: DeferredCheck,
}

pub(crate) struct ScannedSegment {
    pub(crate) index: SegmentIndex,
    pub(crate) scan: SegmentScan,
}

impl ScannedJournal {
    /// Reads every segment that the replay hint does not cover. Returns an error for foreign or missing
    /// files, and for a hint of another journal. [`check_no_loss`](Self::check_no_loss) checks for lost
    /// records.
    pub(crate) fn read(
        directory: &SegmentDirectory,
        options: &Options,
        hint: Option<&ReplayHint<'_>>,
    ) -> Result<ScannedJournal, OpenError> {
        let (numbers, temporaries) = list(directory)?;
        if let Some(gap) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            let file = directory.names.segment(gap[0] + 1);
            return Err(options.missing_segment(file, "later segments exist".to_string()));
        }
        let unread = match hint {
            Some(hint) => DeferredCheck::plan(directory, options, &numbers, hint)?,
            None => DeferredCheck::empty(directory, options),
        };
        let mut scanned = ScannedJournal {
            closed: unread.segments(),
            segments: Vec::new(),
            temporaries,
            scan: Scan::default(),
            truncated: Truncations::default(),
            recognised: false,
            unread,
        };
        for number in &numbers[scanned.closed.len()..] {
            scanned.read_segment(directory, options, *number, hint)?;
            if !options.reads_back {
                scanned.close_proven();
            }
        }
        if let Some(hint) = hint {
            scanned.check_landmark(options, hint)?;
            scanned
                .scan
                .account_for_unread(&scanned.unread.segments(), hint.released);
            scanned.unread.check_wanted(hint)?;
        }
        Ok(scanned)
    }

    /// Returns an error if the hint belongs to another journal, or is outdated: records after its landmark
    /// have been released.
    fn check_landmark(&self, options: &Options, hint: &ReplayHint<'_>) -> Result<(), OpenError> {
        if self.recognised && self.scan.released <= hint.landmark.next() {
            return Ok(());
        }
        Err(hint.mismatch_error(options))
    }

    /// Closes the segments that a repair will not change, so that a long journal stays within the open-file
    /// limit. A repair only zeroes the bytes after the tail, and rewrites the records after the last one that
    /// is proven to be durable.
    fn close_proven(&mut self) {
        let (Some(tail), Some(proof)) = (self.scan.tail, self.scan.proof) else {
            return;
        };
        let indexes = self.segments.iter().map(|scanned| &scanned.index);
        let proven = indexes
            .take_while(|index| index.segment.number < tail.address.segment && index.end() <= proof.sequence)
            .count();
        for scanned in self.segments.drain(..proven) {
            self.closed.push(scanned.index.start());
        }
    }

    fn read_segment(
        &mut self,
        directory: &SegmentDirectory,
        options: &Options,
        number: u64,
        hint: Option<&ReplayHint<'_>>,
    ) -> Result<(), OpenError> {
        let (segment, bytes) = read_segment(directory, options, number)?;
        let mut records = Vec::new();
        let (truncated, recognised) = (&mut self.truncated, &mut self.recognised);
        let scan = self.scan.read(number, &bytes, &mut |address, frame, role| {
            if role != FrameRole::Chained || !frame.kind.is_record() {
                return;
            }
            if let (FrameKind::Truncation, Some(after)) = (frame.kind, frame.position()) {
                truncated.cut(after.next(), frame.sequence);
            }
            if let Some(hint) = hint
                && frame.sequence == hint.landmark
            {
                *recognised = (hint.recognise)(frame.payload());
            }
            records.push(Extent::new(address.offset, frame.bytes()));
        });
        if self.segments.is_empty() && scan.end.is_none() {
            // A crash cannot cause this: the first frame of segment 1 is durable before the file gets its
            // final name, and the first frame of a later segment is durable before older segments are
            // removed.
            return Err(options.unusable_segment(&segment.name, "its first frame is damaged".to_string()));
        }
        let first = Sequence::new(self.scan.last.get() + 1 - records.len() as u64);
        self.segments.push(ScannedSegment {
            index: SegmentIndex {
                segment,
                first,
                records,
            },
            scan,
        });
        Ok(())
    }

    /// Returns an error if a durable record or an unreleased segment is missing.
    pub(crate) fn check_no_loss(&self, options: &Options) -> Result<(), OpenError> {
        let open = self.segments.first().map(|scanned| scanned.index.start());
        let Some(oldest) = self.closed.first().copied().or(open) else {
            return Ok(());
        };
        if mutants::is_on(Mutant::M20) {
            return Ok(());
        }
        let names = FileNames::new(options.name);
        if let (Some(proof), Some(tail)) = (self.scan.proof_of_loss(), self.scan.tail) {
            return Err(OpenError::Damaged {
                journal: options.name,
                file: names.segment(tail.address.segment),
                offset: tail.address.offset,
                last_good: self.scan.last,
                proven: proof.sequence,
                proof_file: names.segment(proof.address.segment),
                proof_offset: proof.address.offset,
                repair: options.repair,
            });
        }
        let SegmentStart { number, first } = oldest;
        if self.scan.lacks_segments_before(number) {
            let reason = format!(
                "the oldest segment begins with record {first}, but only those before {} were released",
                self.scan.released
            );
            return Err(options.missing_segment(names.segment(number - 1), reason));
        }
        Ok(())
    }
}

/// The numbers of the segments in order, and the names of temporary files.
fn list(directory: &SegmentDirectory) -> Result<(Vec<u64>, Vec<String>), OpenError> {
    let mut numbers = Vec::new();
    let mut temporaries = Vec::new();
    for file in directory.with_context("list the directory of", "the journal", directory.disk.list())? {
        match directory.names.read(&file) {
            FileKind::Segment(number) => numbers.push(number),
            FileKind::Temporary => temporaries.push(file),
            FileKind::Foreign => {
                return Err(OpenError::ForeignFile {
                    journal: directory.journal,
                    file,
                });
            }
            FileKind::Other => {}
        }
    }
    numbers.sort_unstable();
    temporaries.sort_unstable();
    Ok((numbers, temporaries))
}
