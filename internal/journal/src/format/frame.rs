//! The format of a frame, the unit of writing: a header of 32 bytes and a body, at an offset that is a
//! multiple of 8.
//!
//! ```text
//!  0  crc             u32   CRC-32C over segment number, offset, bytes 4.. of the header, and the body
//!  4  length          u32   length of the body
//!  8  kind            4 bytes, readable in a hex dump
//! 12  previous        u32   crc of the chained frame before this one
//! 16  sequence        u64   position of the record; in other frames, of the preceding record
//! 24  durable_before  u64   everything up to this position was durable when the frame was written
//! ```
//!
//! All numbers are little-endian. The checksum covers the address, so a misplaced frame is invalid: a
//! misdirected write, a copy inside a payload, or a frame of another segment. `previous` links each frame to
//! the one before, so remnants of a torn group commit cannot become a part of the journal. A *chained* frame
//! is any frame except a seal. Seals are left out of the chain because the next frame in the same segment
//! overwrites them.

use crate::sequence::Sequence;

pub(crate) const ALIGNMENT: u64 = 8;
pub(crate) const HEADER_BYTES: usize = 32;

/// The body of a truncation or a release begins with a position: the last that a truncation keeps, or the
/// first that a release keeps.
const POSITION_BYTES: usize = 8;

/// Maximum overhead of a frame, without padding. A truncation has the largest overhead.
pub(crate) const OVERHEAD_BYTES: usize = HEADER_BYTES + POSITION_BYTES;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameKind {
    /// The first frame of a segment. It names the last record before the segment.
    Begin,
    /// Carries one record of the journal's owner.
    Record,
    /// Truncates the journal after a position. Its payload is the record that follows.
    Truncation,
    /// Releases the records before a position. Segments that hold only released records may be missing.
    Release,
    /// States that all records before it are durable. The next frame in the same segment overwrites it.
    Seal,
}

impl FrameKind {
    const ALL: [FrameKind; 5] = [
        FrameKind::Begin,
        FrameKind::Record,
        FrameKind::Truncation,
        FrameKind::Release,
        FrameKind::Seal,
    ];

    fn tag(self) -> [u8; 4] {
        match self {
            FrameKind::Begin => *b"BEGN",
            FrameKind::Record => *b"RECD",
            FrameKind::Truncation => *b"TRNC",
            FrameKind::Release => *b"RLSE",
            FrameKind::Seal => *b"SEAL",
        }
    }

    fn from_tag(tag: [u8; 4]) -> Option<FrameKind> {
        FrameKind::ALL.into_iter().find(|kind| kind.tag() == tag)
    }

    /// Whether a frame of this kind carries a record, and is therefore assigned a new position.
    pub(crate) fn is_record(self) -> bool {
        matches!(self, FrameKind::Record | FrameKind::Truncation)
    }

    fn allows_body_of(self, length: usize) -> bool {
        match self {
            FrameKind::Begin | FrameKind::Seal => length == 0,
            FrameKind::Record => true,
            FrameKind::Truncation => length >= POSITION_BYTES,
            FrameKind::Release => length == POSITION_BYTES,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// The content of a frame to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Content<'a> {
    Begin,
    Record { payload: &'a [u8] },
    Truncation { after: Sequence, payload: &'a [u8] },
    Release { before: Sequence },
    Seal,
}

impl<'a> Content<'a> {
    fn kind(&self) -> FrameKind {
        match self {
            Content::Begin => FrameKind::Begin,
            Content::Record { .. } => FrameKind::Record,
            Content::Truncation { .. } => FrameKind::Truncation,
            Content::Release { .. } => FrameKind::Release,
            Content::Seal => FrameKind::Seal,
        }
    }

    fn position(&self) -> Option<Sequence> {
        match *self {
            Content::Truncation { after, .. } => Some(after),
            Content::Release { before } => Some(before),
            Content::Begin | Content::Record { .. } | Content::Seal => None,
        }
    }

    fn payload(&self) -> &'a [u8] {
        match *self {
            Content::Record { payload } | Content::Truncation { payload, .. } => payload,
            Content::Begin | Content::Release { .. } | Content::Seal => &[],
        }
    }

    fn body_bytes(&self) -> usize {
        self.position().map_or(0, |_| POSITION_BYTES) + self.payload().len()
    }

    /// The size in the segment, with padding.
    pub(crate) fn frame_bytes(&self) -> u64 {
        frame_bytes(self.body_bytes())
    }
}

/// Appends a frame to `buffer`, and returns its checksum, which the next frame stores in its `previous`
/// field.
pub(crate) fn encode(
    buffer: &mut Vec<u8>,
    address: Address,
    previous: u32,
    sequence: Sequence,
    durable_before: Sequence,
    content: Content<'_>,
) -> u32 {
    let start = buffer.len();
    let length = u32::try_from(content.body_bytes()).unwrap_or(u32::MAX);
    assert_eq!(
        length as usize,
        content.body_bytes(),
        "a body fits into a segment, which has at most 1 GiB"
    );
    buffer.extend_from_slice(&[0; 4]);
    buffer.extend_from_slice(&length.to_le_bytes());
    buffer.extend_from_slice(&content.kind().tag());
    buffer.extend_from_slice(&previous.to_le_bytes());
    buffer.extend_from_slice(&sequence.get().to_le_bytes());
    buffer.extend_from_slice(&durable_before.get().to_le_bytes());
    if let Some(position) = content.position() {
        buffer.extend_from_slice(&position.get().to_le_bytes());
    }
    buffer.extend_from_slice(content.payload());
    let crc = checksum(address, &buffer[start + 4..]);
    buffer[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    buffer.resize(start + content.frame_bytes() as usize, 0);
    crc
}

/// A valid frame, borrowed from the bytes of its segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: FrameKind,
    pub(crate) crc: u32,
    pub(crate) previous: u32,
    pub(crate) sequence: Sequence,
    pub(crate) durable_before: Sequence,
    body: &'a [u8],
}

/// The header of a frame whose checksum was not verified.
pub(crate) struct UnverifiedHeader {
    pub(crate) kind: Option<FrameKind>,
    pub(crate) body_bytes: u64,
    pub(crate) sequence: Sequence,
    pub(crate) durable_before: Sequence,
}

impl<'a> Frame<'a> {
    /// Decodes the frame at the start of `bytes`. `None` unless it is valid at `address`.
    pub(crate) fn decode(bytes: &'a [u8], address: Address) -> Option<Frame<'a>> {
        let header = bytes.get(..HEADER_BYTES)?;
        let kind = FrameKind::from_tag([header[8], header[9], header[10], header[11]])?;
        let length = u32_at(header, 4) as usize;
        let body = bytes.get(HEADER_BYTES..HEADER_BYTES.checked_add(length)?)?;
        let crc = u32_at(header, 0);
        if !kind.allows_body_of(length) || crc != checksum(address, &bytes[4..HEADER_BYTES + length]) {
            return None;
        }
        Some(Frame {
            kind,
            crc,
            previous: u32_at(header, 12),
            sequence: Sequence::new(u64_at(header, 16)),
            durable_before: Sequence::new(u64_at(header, 24)),
            body,
        })
    }

    /// Reads a header without verifying anything, for [`inspect`](crate::inspect()) only.
    pub(crate) fn unverified_header(bytes: &[u8]) -> Option<UnverifiedHeader> {
        let header = bytes.get(..HEADER_BYTES)?;
        Some(UnverifiedHeader {
            kind: FrameKind::from_tag([header[8], header[9], header[10], header[11]]),
            body_bytes: u64::from(u32_at(header, 4)),
            sequence: Sequence::new(u64_at(header, 16)),
            durable_before: Sequence::new(u64_at(header, 24)),
        })
    }

    /// The size in the segment, with padding.
    pub(crate) fn bytes(&self) -> u64 {
        frame_bytes(self.body.len())
    }

    /// The position in the body of a truncation or a release.
    pub(crate) fn position(&self) -> Option<Sequence> {
        match self.kind {
            FrameKind::Truncation | FrameKind::Release => Some(Sequence::new(u64_at(self.body, 0))),
            FrameKind::Begin | FrameKind::Record | FrameKind::Seal => None,
        }
    }

    /// The owner's data; empty in frames that are not records.
    pub(crate) fn payload(&self) -> &'a [u8] {
        match self.kind {
            FrameKind::Record => self.body,
            FrameKind::Truncation => &self.body[POSITION_BYTES..],
            FrameKind::Begin | FrameKind::Release | FrameKind::Seal => &[],
        }
    }
}

/// The size of a frame with its padding up to the next multiple of 8.
fn frame_bytes(body: usize) -> u64 {
    ((HEADER_BYTES + body) as u64).next_multiple_of(ALIGNMENT)
}

fn checksum(address: Address, header_and_body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&address.segment.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &address.offset.to_le_bytes());
    crc32c::crc32c_append(crc, header_and_body)
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(word)
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Address = Address {
        segment: 3,
        offset: 640,
    };

    fn encoded(content: Content<'_>) -> Vec<u8> {
        let mut buffer = Vec::new();
        encode(
            &mut buffer,
            ADDRESS,
            7,
            Sequence::new(12),
            Sequence::new(9),
            content,
        );
        buffer
    }

    #[test]
    fn a_frame_round_trips() {
        let bytes = encoded(Content::Truncation {
            after: Sequence::new(5),
            payload: b"vote",
        });
        assert_eq!(
            bytes.len(),
            48,
            "32 of header, 8 of position, 4 of payload, aligned to 8"
        );
        let frame = Frame::decode(&bytes, ADDRESS).unwrap();
        assert_eq!(frame.kind, FrameKind::Truncation);
        assert_eq!(
            (frame.sequence.get(), frame.durable_before.get(), frame.previous),
            (12, 9, 7)
        );
        assert_eq!(
            (frame.position(), frame.payload()),
            (Some(Sequence::new(5)), b"vote".as_slice())
        );
        assert_eq!(frame.bytes(), 48);
    }

    #[test]
    fn a_frame_is_valid_at_its_own_address_only() {
        let bytes = encoded(Content::Record { payload: b"a" });
        assert!(Frame::decode(&bytes, ADDRESS).is_some());
        assert!(
            Frame::decode(
                &bytes,
                Address {
                    segment: 4,
                    ..ADDRESS
                }
            )
            .is_none()
        );
        assert!(
            Frame::decode(
                &bytes,
                Address {
                    offset: 648,
                    ..ADDRESS
                }
            )
            .is_none()
        );
    }

    #[test]
    fn every_bit_flip_in_header_and_body_is_detected() {
        let bytes = encoded(Content::Record { payload: b"eight by" });
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Frame::decode(&damaged, ADDRESS).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn no_frame_is_shorter_than_a_seal() {
        // Every frame has to be at least as long as a seal, so that it overwrites a seal completely.
        let empty = Content::Record { payload: b"" };
        assert_eq!(empty.frame_bytes(), Content::Seal.frame_bytes());
    }
}
