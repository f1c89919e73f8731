//! The format of a segment file. The module [`segment_directory`](crate::format::segment_directory) creates
//! and removes the files.
//!
//! ```text
//!  0  magic    8 bytes   "UNANIMOJ"
//!  8  version  u32       of the format
//! 12  crc      u32       CRC-32C over the other bytes of the header
//! 16  number   u64       of the segment, counted from 1
//! 24  length   u64       of the file in bytes
//! 32           32 bytes  zero
//! 64  frames, then zeros to the end
//! ```
//!
//! A segment is zeroed to its whole length under a temporary name, synced, and then renamed. So a crash
//! cannot leave a short file or a torn header under the final name, and either one indicates damage.

use std::sync::Arc;

use crate::disk::DiskFile;
use crate::format::frame::{self, Address, Content};
use crate::sequence::Sequence;

pub(crate) const HEADER_BYTES: u64 = 64;
pub(crate) const VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"UNANIMOJ";

/// The size of a seal. Each segment reserves space for one after its last chained frame.
pub(crate) const SEAL_BYTES: u64 = frame::HEADER_BYTES as u64;
const BEGIN_BYTES: u64 = frame::HEADER_BYTES as u64;

/// The header and the first frame.
pub(crate) const HEAD_BYTES: u64 = HEADER_BYTES + BEGIN_BYTES;

/// The maximum payload of a record in a segment of this size.
pub(crate) fn largest_payload(segment_bytes: u64) -> u64 {
    segment_bytes
        - HEADER_BYTES
        - BEGIN_BYTES
        - SEAL_BYTES
        - frame::OVERHEAD_BYTES as u64
        - (frame::ALIGNMENT - 1)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderFault {
    Short,
    Magic,
    Version(u32),
    Checksum,
    Number(u64),
    Length { stated: u64 },
}

impl std::fmt::Display for HeaderFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            HeaderFault::Short => write!(f, "the file is shorter than the header of a segment"),
            HeaderFault::Magic => write!(f, "it does not begin with the magic bytes of a segment"),
            HeaderFault::Version(found) => {
                write!(
                    f,
                    "its format is version {found}, this program reads version {VERSION}"
                )
            }
            HeaderFault::Checksum => write!(f, "the checksum of its header does not match"),
            HeaderFault::Number(stated) => write!(f, "its header has the segment number {stated}"),
            HeaderFault::Length { stated } => {
                write!(f, "its length differs from the {stated} bytes in its header")
            }
        }
    }
}

pub(crate) fn encode_header(number: u64, length: u64) -> Vec<u8> {
    let mut header = vec![0; HEADER_BYTES as usize];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    header[16..24].copy_from_slice(&number.to_le_bytes());
    header[24..32].copy_from_slice(&length.to_le_bytes());
    let crc = header_checksum(&header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Checks the header of segment `number`, a file of `length` bytes that begins with `bytes`.
pub(crate) fn check_header(bytes: &[u8], number: u64, length: u64) -> Result<(), HeaderFault> {
    let header = bytes.get(..HEADER_BYTES as usize).ok_or(HeaderFault::Short)?;
    if header[..8] != MAGIC[..] {
        return Err(HeaderFault::Magic);
    }
    let version = frame::u32_at(header, 8);
    if version != VERSION {
        return Err(HeaderFault::Version(version));
    }
    if frame::u32_at(header, 12) != header_checksum(header) {
        return Err(HeaderFault::Checksum);
    }
    let stated = frame::u64_at(header, 16);
    if stated != number {
        return Err(HeaderFault::Number(stated));
    }
    let stated = frame::u64_at(header, 24);
    if stated != length {
        return Err(HeaderFault::Length { stated });
    }
    Ok(())
}

fn header_checksum(header: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..])
}

/// An open segment file.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) name: Arc<str>,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The length of the file in bytes.
    pub(crate) length: u64,
}

/// The first bytes of a new segment; the rest of the file is zeros. Only segment 1 is created with its first
/// frame. In later segments the writer adds that frame, because it contains the checksum of the previous
/// frame.
pub(crate) fn initial_bytes(number: u64, length: u64) -> Vec<u8> {
    let mut bytes = encode_header(number, length);
    if number == 1 {
        begin_first(&mut bytes);
    }
    bytes
}

/// Appends the first frame of the journal to the header of segment 1, and returns the frame's checksum.
pub(crate) fn begin_first(header: &mut Vec<u8>) -> u32 {
    let address = Address {
        segment: 1,
        offset: HEADER_BYTES,
    };
    frame::encode(
        header,
        address,
        0,
        Sequence::BEFORE_FIRST,
        Sequence::BEFORE_FIRST,
        Content::Begin,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_flip_in_a_header_is_detected() {
        let header = encode_header(5, HEADER_BYTES);
        assert_eq!(check_header(&header, 5, HEADER_BYTES), Ok(()));
        for bit in 0..header.len() * 8 {
            let mut damaged = header.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(check_header(&damaged, 5, HEADER_BYTES).is_err(), "bit {bit}");
        }
        assert_eq!(
            check_header(&header, 6, HEADER_BYTES),
            Err(HeaderFault::Number(5))
        );
        assert_eq!(check_header(&header[..40], 5, 40), Err(HeaderFault::Short));
    }
}
