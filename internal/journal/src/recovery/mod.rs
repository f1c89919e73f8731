//! Recovery: scans a journal, repairs a torn tail, and replays the records. Any other damage is an error.
//!
//! Nothing is changed on disk before the scan has shown that the journal is valid. No record is replayed
//! before it is durable, and no record can be appended before a torn tail is zeroed.

pub(crate) mod deferred_check;
mod repair;
mod scanned_journal;
mod segment_reader;

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::disk::Disk;
use crate::error::{JournalFailure, OpenError};
use crate::format::file_names::FileNames;
use crate::format::frame::{Address, Frame};
use crate::format::scan;
use crate::format::segment::{self, Segment};
use crate::format::segment_directory::SegmentDirectory;
use crate::format::segment_index::{SegmentIndex, SegmentStart};
use crate::journal::Journal;
use crate::options::Options;
use crate::recovery::deferred_check::{DeferredCheck, ReplayHint};
use crate::recovery::scanned_journal::ScannedJournal;
use crate::recovery::segment_reader::read_segment;
use crate::sequence::Sequence;
use crate::write::appender::Appender;
use crate::write::segment_allocator::SegmentAllocator;
use crate::write::shared_state::SharedState;
use crate::write::state::State;
use crate::write::truncations::Truncations;
use crate::write::writer::Writer;

/// Receives one record during the replay: its position and its payload.
pub type Replay<'a> = dyn FnMut(Sequence, &[u8]) -> Result<(), Box<dyn Error + Send + Sync>> + 'a;

impl Journal {
    /// Opens the journal in this directory, or creates it, and replays every live record, oldest first.
    ///
    /// Replayed records are durable. A torn tail is removed first, which loses no acknowledged record. Any
    /// other damage is an error that names the remedy. The replay begins at or after the last durable
    /// release, so it may include records whose release was not yet durable. An error from `replay` aborts
    /// recovery.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        replay: &mut Replay<'_>,
    ) -> Result<(Journal, Writer), OpenError> {
        let (journal, writer, _) = Journal::open_as_known(disk, options, None, replay)?;
        Ok((journal, writer))
    }

    /// As [`open`](Self::open), with a replay hint: only records that the owner does not have are replayed.
    ///
    /// If the owner has all records of a segment, recovery reads only the header and first frame of the
    /// segment. Only [`DeferredCheck::check_next`] detects damage to the rest. Recovery still verifies all
    /// replayed records, as well as the segments that determine where the journal ends.
    ///
    /// Requires that the option [`reads_back`](Options::reads_back) is false.
    pub fn open_as_known(
        disk: Arc<dyn Disk>,
        options: Options,
        hint: Option<&ReplayHint<'_>>,
        replay: &mut Replay<'_>,
    ) -> Result<(Journal, Writer, DeferredCheck), OpenError> {
        options.check()?;
        if hint.is_some() && options.reads_back {
            return Err(OpenError::Options {
                journal: options.name,
                reason: "a replay hint needs reads_back to be false".to_string(),
            });
        }
        let directory = SegmentDirectory {
            disk,
            journal: options.name,
            names: FileNames::new(options.name),
            segment_bytes: options.segment_bytes,
            closing: Arc::new(AtomicBool::new(false)),
        };
        let scanned = ScannedJournal::read(&directory, &options, hint)?;
        scanned.check_no_loss(&options)?;
        let repaired = scanned.repair(&directory)?;
        let (recovered, unread) = RecoveredJournal::new(repaired, &directory)?;
        recovered.replay(&directory, &options, hint, replay)?;
        let (shared, writer) = recovered.into_parts(options, directory);
        Ok((Journal::new(shared), writer, unread))
    }
}

/// A journal that is valid and durable, and ready for appends.
struct RecoveredJournal {
    /// The segments with records, oldest first.
    segments: VecDeque<SegmentStart>,
    /// The segments whose files are open, always including the last one.
    index: VecDeque<SegmentIndex>,
    /// Preallocated segments.
    ready: VecDeque<Segment>,
    truncated: Truncations,
    last: Sequence,
    chain: u32,
    released: Sequence,
    tail: u64,
}

impl RecoveredJournal {
    fn new(
        scanned: ScannedJournal,
        directory: &SegmentDirectory,
    ) -> Result<(RecoveredJournal, DeferredCheck), OpenError> {
        let tail = scanned.scan.tail;
        let mut recovered = RecoveredJournal {
            segments: scanned.closed.into(),
            index: VecDeque::new(),
            ready: VecDeque::new(),
            truncated: scanned.truncated,
            last: scanned.scan.last,
            chain: scanned.scan.chain,
            released: scanned.scan.released,
            tail: tail.map_or(segment::HEADER_BYTES, |tail| tail.address.offset),
        };
        for segment in scanned.segments {
            match segment.scan.end {
                Some(_) => recovered.push(segment.index),
                None => recovered.ready.push_back(segment.index.segment),
            }
        }
        if recovered.index.is_empty() {
            recovered.create_first_segment(directory)?;
        }
        recovered.remove_resized(directory)?;
        Ok((recovered, scanned.unread))
    }

    fn create_first_segment(&mut self, directory: &SegmentDirectory) -> Result<(), JournalFailure> {
        let Some(segment) = directory.create_segment(1)? else {
            unreachable!("a journal that is being opened is not closing");
        };
        let mut bytes = segment::encode_header(1, segment.length);
        self.chain = segment::begin_first(&mut bytes);
        self.tail = bytes.len() as u64;
        self.push(SegmentIndex {
            segment,
            first: Sequence::FIRST,
            records: Vec::new(),
        });
        Ok(())
    }

    fn push(&mut self, index: SegmentIndex) {
        self.segments.push_back(index.start());
        self.index.push_back(index);
    }

    /// Removes the preallocated segments if `segment_bytes` has changed. Begins with the newest, so that a
    /// crash leaves no gap.
    fn remove_resized(&mut self, directory: &SegmentDirectory) -> Result<(), JournalFailure> {
        if self
            .ready
            .iter()
            .any(|segment| segment.length != directory.segment_bytes)
        {
            while let Some(newest) = self.ready.pop_back() {
                directory.remove_segment(newest.number)?;
            }
        }
        Ok(())
    }

    /// Replays the wanted records. Reads their segments a second time, because the scan ran before the
    /// repair, when they were not yet known to be durable.
    fn replay(
        &self,
        directory: &SegmentDirectory,
        options: &Options,
        hint: Option<&ReplayHint<'_>>,
        replay: &mut Replay<'_>,
    ) -> Result<(), OpenError> {
        let wants = |sequence| hint.is_none_or(|hint| hint.wants(sequence));
        let ends = self.segments.iter().skip(1).map(|next| next.first);
        for (segment, end) in self.segments.iter().zip(ends.chain([self.last.next()])) {
            let is_wanted = hint.is_none_or(|hint| hint.wants_some_of(segment.first..end));
            if segment.first < end && is_wanted {
                self.replay_segment(directory, options, *segment, end, &mut |sequence, payload| {
                    if wants(sequence) {
                        replay(sequence, payload)
                    } else {
                        Ok(())
                    }
                })?;
            }
        }
        Ok(())
    }

    fn replay_segment(
        &self,
        directory: &SegmentDirectory,
        options: &Options,
        start: SegmentStart,
        end: Sequence,
        replay: &mut Replay<'_>,
    ) -> Result<(), OpenError> {
        let (segment, bytes) = read_segment(directory, options, start.number)?;
        let mut sequence = start.first;
        let mut address = Address {
            segment: start.number,
            offset: segment::HEADER_BYTES,
        };
        while sequence < end {
            let frame = Frame::decode(scan::bytes_from(&bytes, address.offset), address);
            let Some(frame) = frame.filter(|frame| !frame.kind.is_record() || frame.sequence == sequence)
            else {
                let reason = format!(
                    "record {sequence} at offset {} changed while it was read",
                    address.offset
                );
                return Err(options.unusable_segment(&segment.name, reason));
            };
            address.offset += frame.bytes();
            if !frame.kind.is_record() {
                continue;
            }
            if sequence >= self.released && !self.truncated.contains(sequence) {
                replay(sequence, frame.payload()).map_err(|source| OpenError::Refused {
                    journal: options.name,
                    sequence,
                    source,
                })?;
            }
            sequence = sequence.next();
        }
        Ok(())
    }

    fn into_parts(mut self, options: Options, directory: SegmentDirectory) -> (Arc<SharedState>, Writer) {
        let Some(active) = self.index.back() else {
            unreachable!("a journal has a segment")
        };
        let active = active.segment.clone();
        if !options.reads_back {
            self.index.clear();
        }
        let allocator = SegmentAllocator::new(directory, active.number, self.ready);
        let appender = Appender::new(options.name, active, self.tail, self.last, self.chain);
        let state = State::new(
            self.segments,
            self.index,
            self.truncated,
            self.last,
            self.released,
        );
        let shared = Arc::new(SharedState::new(options, state));
        let writer = Writer::new(Arc::clone(&shared), allocator, appender);
        (shared, writer)
    }
}
