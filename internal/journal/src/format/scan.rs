//! Scans the frames of all segments in order, and finds the records, the tail, and the proof of durability.
//! Read-only. Used to open and to inspect a journal.
//!
//! A frame belongs to the journal if its checksum is valid at its address, if it contains the checksum of the
//! previous frame (not counting seals), and if it has the next position. The *tail* is the first address
//! without such a frame.
//!
//! Each frame contains the position up to which all records were durable when it was written. The *proof* is
//! the highest such position in any valid frame, before or after the tail. If the proof is higher than the
//! position of the last valid record, durable records are missing, which a power loss cannot cause.

use std::ops::Range;

use crate::format::frame::{self, Address, Frame, FrameKind};
use crate::format::segment;
use crate::format::segment_index::SegmentStart;
use crate::sequence::Sequence;

/// The role of a valid frame in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameRole {
    /// Part of the checksum chain: any frame of the journal except a seal.
    Chained,
    /// The seal at the end of its segment.
    Seal,
    /// A remnant of a torn group commit, after the tail.
    Stray,
}

/// Why the scan of a segment has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Only zeros follow.
    Zeros,
    /// A seal follows.
    Seal { durable_before: Sequence },
    /// Other bytes follow, which are not a frame of this journal.
    Invalid,
}

/// The highest position that was durable according to a frame, and the address of that frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) sequence: Sequence,
    pub(crate) address: Address,
}

/// Where the records end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tail {
    pub(crate) address: Address,
    pub(crate) stop: Stop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentScan {
    /// The range of unexpected nonzero bytes after the records and their seal.
    pub(crate) leftover: Option<Range<u64>>,
    /// Where the records end. `None` if the journal ended in an earlier segment.
    pub(crate) end: Option<(u64, Stop)>,
}

/// The state of a scan through all segments, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    phase: Phase,
    /// The last record that belongs to the journal.
    pub(crate) last: Sequence,
    /// The checksum of the last chained frame.
    pub(crate) chain: u32,
    /// Records before this position were released, and may be missing.
    pub(crate) released: Sequence,
    pub(crate) proof: Option<Proof>,
    pub(crate) tail: Option<Tail>,
    /// The last record before the oldest segment.
    pub(crate) start: Option<Sequence>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    NotBegun,
    Walking,
    Ended,
}

impl Scan {
    /// Scans the next segment, whose content is `bytes`, and passes every valid frame to `visit`.
    pub(crate) fn read(
        &mut self,
        number: u64,
        bytes: &[u8],
        visit: &mut dyn FnMut(Address, &Frame<'_>, FrameRole),
    ) -> SegmentScan {
        let first = Address {
            segment: number,
            offset: segment::HEADER_BYTES,
        };
        let begins =
            Frame::decode(bytes_from(bytes, first.offset), first).filter(|frame| self.continues_with(frame));
        let Some(begin) = begins else {
            self.phase = Phase::Ended;
            let leftover = nonzero(bytes, first.offset);
            self.scan_leftover(first, bytes, &leftover, visit);
            return SegmentScan { leftover, end: None };
        };
        if self.phase == Phase::NotBegun {
            self.start = Some(begin.sequence);
            self.last = begin.sequence;
        }
        self.phase = Phase::Walking;
        let (offset, stop) = self.walk(first, bytes, visit);
        let rest = match stop {
            Stop::Seal { .. } => offset + segment::SEAL_BYTES,
            Stop::Zeros | Stop::Invalid => offset,
        };
        let leftover = nonzero(bytes, rest);
        self.scan_leftover(
            Address {
                segment: number,
                offset: rest,
            },
            bytes,
            &leftover,
            visit,
        );
        let stop = if stop == Stop::Invalid && leftover.is_none() {
            Stop::Zeros
        } else {
            stop
        };
        self.tail = Some(Tail {
            address: Address {
                segment: number,
                offset,
            },
            stop,
        });
        SegmentScan {
            leftover,
            end: Some((offset, stop)),
        }
    }

    /// Accounts for the segments that recovery has skipped, and for the release position in the owner's
    /// replay hint.
    pub(crate) fn account_for_unread(&mut self, unread: &[SegmentStart], released: Sequence) {
        if let Some(oldest) = unread.first() {
            self.start = Some(oldest.first.previous());
        }
        self.released = self.released.max(released);
    }

    /// The proof that a durable record is missing; `None` if no frame shows such a loss.
    pub(crate) fn proof_of_loss(&self) -> Option<Proof> {
        self.proof.filter(|proof| proof.sequence > self.last)
    }

    /// Whether segments with unreleased records are missing before the oldest segment.
    pub(crate) fn lacks_segments_before(&self, oldest: u64) -> bool {
        oldest > 1 && self.start.is_some_and(|start| start.next() > self.released)
    }

    /// Whether a seal after the last record states that all records are durable. The writer writes a seal
    /// only after everything was synced, so frames that carry no record are durable, too.
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.tail, Some(Tail { stop: Stop::Seal { durable_before }, .. }) if durable_before == self.last)
    }

    /// Whether the first frame of a segment continues the positions and the checksum chain of the previous
    /// segment.
    fn continues_with(&self, frame: &Frame<'_>) -> bool {
        let follows = match self.phase {
            // The first scanned segment has no scanned predecessor to compare with.
            Phase::NotBegun => true,
            Phase::Walking => frame.sequence == self.last && frame.previous == self.chain,
            Phase::Ended => false,
        };
        frame.kind == FrameKind::Begin && follows
    }

    fn walk(
        &mut self,
        mut address: Address,
        bytes: &[u8],
        visit: &mut dyn FnMut(Address, &Frame<'_>, FrameRole),
    ) -> (u64, Stop) {
        let begin_offset = address.offset;
        while let Some(frame) = Frame::decode(bytes_from(bytes, address.offset), address) {
            let is_first = address.offset == begin_offset;
            let linked = is_first || frame.previous == self.chain;
            if !linked || !self.follows(&frame, is_first) {
                break;
            }
            if frame.kind == FrameKind::Seal {
                self.note_proof(address, &frame);
                visit(address, &frame, FrameRole::Seal);
                return (
                    address.offset,
                    Stop::Seal {
                        durable_before: frame.durable_before,
                    },
                );
            }
            if address.offset + frame.bytes() + segment::SEAL_BYTES > bytes.len() as u64 {
                // The writer always leaves room for a seal, so it did not write this frame.
                break;
            }
            self.accept(address, &frame);
            visit(address, &frame, FrameRole::Chained);
            address.offset += frame.bytes();
        }
        (address.offset, Stop::Invalid)
    }

    fn follows(&self, frame: &Frame<'_>, is_first: bool) -> bool {
        match frame.kind {
            FrameKind::Begin => is_first,
            FrameKind::Record => frame.sequence == self.last.next(),
            FrameKind::Truncation => {
                frame.sequence == self.last.next() && frame.position().is_some_and(|after| after <= self.last)
            }
            FrameKind::Release => {
                frame.sequence == self.last
                    && frame.position().is_some_and(|before| before <= self.last.next())
            }
            FrameKind::Seal => frame.sequence == self.last,
        }
    }

    fn accept(&mut self, address: Address, frame: &Frame<'_>) {
        self.note_proof(address, frame);
        self.chain = frame.crc;
        if frame.kind.is_record() {
            self.last = frame.sequence;
        }
        if let (FrameKind::Release, Some(before)) = (frame.kind, frame.position()) {
            self.released = self.released.max(before);
        }
    }

    /// Looks for valid frames at every aligned offset after the tail, because the length of a damaged frame
    /// may be wrong.
    fn scan_leftover(
        &mut self,
        from: Address,
        bytes: &[u8],
        leftover: &Option<Range<u64>>,
        visit: &mut dyn FnMut(Address, &Frame<'_>, FrameRole),
    ) {
        let Some(leftover) = leftover else { return };
        for offset in (from.offset..leftover.end).step_by(frame::ALIGNMENT as usize) {
            let address = Address { offset, ..from };
            if let Some(frame) = Frame::decode(bytes_from(bytes, offset), address) {
                self.note_proof(address, &frame);
                visit(address, &frame, FrameRole::Stray);
            }
        }
    }

    fn note_proof(&mut self, address: Address, frame: &Frame<'_>) {
        if self
            .proof
            .is_none_or(|proof| frame.durable_before > proof.sequence)
        {
            self.proof = Some(Proof {
                sequence: frame.durable_before,
                address,
            });
        }
    }
}

/// The bytes from `offset` on. Empty if `offset` is after the end.
pub(crate) fn bytes_from(bytes: &[u8], offset: u64) -> &[u8] {
    usize::try_from(offset)
        .ok()
        .and_then(|offset| bytes.get(offset..))
        .unwrap_or(&[])
}

/// The range from the first to the last nonzero byte, starting the search at `from`.
fn nonzero(bytes: &[u8], from: u64) -> Option<Range<u64>> {
    // Compares whole blocks, because most of a segment is zero.
    const BLOCK: usize = 4096;
    const ZEROS: [u8; BLOCK] = [0; BLOCK];
    let rest = bytes_from(bytes, from);
    let differs = |(_, block): &(usize, &[u8])| *block != &ZEROS[..block.len()];
    let (first, block) = rest.chunks(BLOCK).enumerate().find(differs)?;
    let first = first * BLOCK + block.iter().position(|byte| *byte != 0)?;
    let (last, block) = rest.chunks(BLOCK).enumerate().rfind(differs)?;
    let last = last * BLOCK + block.iter().rposition(|byte| *byte != 0)?;
    Some(from + first as u64..from + last as u64 + 1)
}
