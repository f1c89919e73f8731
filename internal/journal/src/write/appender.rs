//! Writes frames at the end of the journal, syncs them, and writes a seal after the last one.

use crate::error::JournalFailure;
use crate::format::frame::{self, Address, Content};
use crate::format::segment::{self, Segment};
use crate::format::segment_index::{Extent, SegmentIndex};
use crate::mutants::{self, Mutant};
use crate::sequence::Sequence;
use crate::write::segment_allocator::SegmentAllocator;
use crate::write::state::QueuedRecord;

/// Appends frames in order. They are durable only after [`sync`](Appender::sync).
pub(crate) struct Appender {
    journal: &'static str,
    active: Segment,
    /// The offset of the next frame in the active segment.
    tail: u64,
    /// The last record written, durable or not.
    last: Sequence,
    /// Every record up to here is durable.
    durable: Sequence,
    /// The checksum of the last chained frame. All frames except seals are chained.
    chain: u32,
    /// Segments with writes since the last sync.
    unsynced: Vec<Segment>,
    /// Segments filled since the last sync, which still need their seal.
    full: Vec<FullSegment>,
    seal: SealState,
    /// Encoded frames that have not been written to the active segment.
    buffer: Vec<u8>,
}

struct FullSegment {
    segment: Segment,
    tail: u64,
    last: Sequence,
    chain: u32,
}

/// The seal at the tail of the active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SealState {
    Missing,
    Written,
    Synced,
}

impl Appender {
    /// Continues at `tail` of the segment `active`. Everything up to the record `last` is durable.
    pub(crate) fn new(
        journal: &'static str,
        active: Segment,
        tail: u64,
        last: Sequence,
        chain: u32,
    ) -> Appender {
        Appender {
            journal,
            active,
            tail,
            last,
            durable: last,
            chain,
            unsynced: Vec::new(),
            full: Vec::new(),
            // The recovery has synced a seal, or the journal is empty.
            seal: SealState::Synced,
            buffer: Vec::new(),
        }
    }

    /// The last record written, durable or not.
    pub(crate) fn last(&self) -> Sequence {
        self.last
    }

    /// The number of the segment that is being written.
    pub(crate) fn segment(&self) -> u64 {
        self.active.number
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.tail > self.active.length / 2
    }

    /// Whether all records are durable, but no seal confirms that yet.
    pub(crate) fn wants_seal(&self) -> bool {
        self.seal == SealState::Missing && self.unsynced.is_empty()
    }

    /// Appends all frames with one write for each segment, and returns where the records are.
    pub(crate) fn append(
        &mut self,
        records: &[QueuedRecord],
        release: Option<Sequence>,
        allocator: &mut SegmentAllocator,
    ) -> Result<Vec<SegmentIndex>, JournalFailure> {
        self.seal = SealState::Missing;
        let mut index = vec![self.index_from_here()];
        let mut start = self.tail;
        self.buffer.clear();
        let contents = records.iter().map(|record| match record.after {
            Some(after) => Content::Truncation {
                after,
                payload: &record.payload,
            },
            None => Content::Record {
                payload: &record.payload,
            },
        });
        let release = release.map(|before| Content::Release { before });
        for content in contents.chain(release) {
            if self.tail + content.frame_bytes() + segment::SEAL_BYTES > self.active.length {
                self.flush(start)?;
                self.switch_to(allocator.take_after(self.active.number)?);
                start = self.tail;
                self.encode(Content::Begin);
                index.push(self.index_from_here());
            }
            let offset = self.tail;
            if !matches!(content, Content::Release { .. }) {
                self.last = self.last.next();
                if let Some(segment) = index.last_mut() {
                    segment.records.push(Extent::new(offset, content.frame_bytes()));
                }
            }
            self.encode(content);
        }
        self.flush(start)?;
        assert!(
            records.last().is_none_or(|record| record.sequence == self.last),
            "positions have no gap"
        );
        Ok(index)
    }

    fn index_from_here(&self) -> SegmentIndex {
        SegmentIndex {
            segment: self.active.clone(),
            first: self.last.next(),
            records: Vec::new(),
        }
    }

    fn encode(&mut self, content: Content<'_>) {
        let address = Address {
            segment: self.active.number,
            offset: self.tail,
        };
        self.chain = frame::encode(
            &mut self.buffer,
            address,
            self.chain,
            self.last,
            self.durable,
            content,
        );
        self.tail += content.frame_bytes();
    }

    /// Writes the buffer to the active segment, at offset `start`.
    fn flush(&mut self, start: u64) -> Result<(), JournalFailure> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.write_at(&self.active, &self.buffer, start)?;
        self.buffer.clear();
        if self
            .unsynced
            .last()
            .is_none_or(|last| last.number != self.active.number)
        {
            self.unsynced.push(self.active.clone());
        }
        Ok(())
    }

    fn switch_to(&mut self, next: Segment) {
        let segment = std::mem::replace(&mut self.active, next);
        let tail = std::mem::replace(&mut self.tail, segment::HEADER_BYTES);
        self.full.push(FullSegment {
            segment,
            tail,
            last: self.last,
            chain: self.chain,
        });
    }

    pub(crate) fn sync(&mut self) -> Result<(), JournalFailure> {
        for segment in self.unsynced.drain(..) {
            let result = segment.file.sync_data();
            if mutants::is_on(Mutant::M2) {
                continue;
            }
            result.map_err(|error| JournalFailure::new(self.journal, "sync", &segment.name, error))?;
        }
        self.durable = self.last;
        // The seal of a full segment also states that the records written to the next segment are durable, so
        // it is written after their sync.
        for full in std::mem::take(&mut self.full) {
            self.write_seal_at(&full.segment, full.tail, full.last, full.chain)?;
        }
        Ok(())
    }

    /// Writes a seal after the last frame. The next group overwrites it.
    pub(crate) fn seal(&mut self) -> Result<(), JournalFailure> {
        assert!(
            self.unsynced.is_empty(),
            "a seal states that everything before it is durable"
        );
        self.write_seal_at(&self.active, self.tail, self.last, self.chain)?;
        self.seal = SealState::Written;
        Ok(())
    }

    fn write_seal_at(
        &self,
        segment: &Segment,
        tail: u64,
        last: Sequence,
        chain: u32,
    ) -> Result<(), JournalFailure> {
        let mut bytes = Vec::with_capacity(segment::SEAL_BYTES as usize);
        let address = Address {
            segment: segment.number,
            offset: tail,
        };
        frame::encode(&mut bytes, address, chain, last, self.durable, Content::Seal);
        self.write_at(segment, &bytes, tail)
    }

    /// Makes all records and the seal durable.
    pub(crate) fn finish(&mut self) -> Result<(), JournalFailure> {
        self.sync()?;
        if self.seal == SealState::Missing {
            self.seal()?;
        }
        if self.seal == SealState::Written {
            self.unsynced.push(self.active.clone());
            self.sync()?;
            self.seal = SealState::Synced;
        }
        Ok(())
    }

    fn write_at(&self, segment: &Segment, bytes: &[u8], offset: u64) -> Result<(), JournalFailure> {
        assert!(
            offset + bytes.len() as u64 <= segment.length,
            "a write stays inside its segment"
        );
        let result = segment.file.write_at(bytes, offset);
        result.map_err(|error| JournalFailure::new(self.journal, "write", &segment.name, error))
    }
}
