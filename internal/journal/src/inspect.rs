//! Inspects a journal's directory, sound or damaged, without changing it.

mod display;

use std::io;
use std::ops::Range;

use crate::disk::Disk;
use crate::format::file_names::{FileKind, FileNames};
use crate::format::frame::{Address, Frame, FrameKind};
use crate::format::scan::{FrameRole, Scan, Stop};
use crate::format::segment;
use crate::sequence::Sequence;

const PREVIEW_BYTES: usize = 16;

/// How many times a journal is read before damage is reported.
const ATTEMPTS: usize = 3;

/// The content of a journal's directory, and whether recovery would accept it.
///
/// `Display` prints one line for each frame.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The segments in order.
    pub segments: Vec<InspectedSegment>,
    /// How the journal ends.
    pub ending: Ending,
    /// Reasons why the journal cannot be opened, other than those in `ending`.
    pub problems: Vec<String>,
}

/// One segment file.
#[derive(Clone, Debug)]
pub struct InspectedSegment {
    /// The name of the file.
    pub file: String,
    /// The number of the segment, from its name.
    pub number: u64,
    /// The length of the file in bytes.
    pub length: u64,
    /// The error in its header, if any.
    pub header_fault: Option<String>,
    /// All valid frames, and the invalid frame after the last record, sorted by offset.
    pub frames: Vec<InspectedFrame>,
    /// The offset at which its records end. `None` if the journal ended in an earlier segment.
    pub tail: Option<u64>,
    /// The range of unexpected nonzero bytes after the records.
    pub leftover: Option<Range<u64>>,
}

/// One frame.
#[derive(Clone, Debug)]
pub struct InspectedFrame {
    /// Its offset in the segment.
    pub offset: u64,
    /// Its kind; `None` if it is not readable.
    pub kind: Option<FrameKind>,
    /// The position of the record. In other frames, the position of the preceding record.
    pub sequence: Sequence,
    /// Everything up to this position was durable when the frame was written.
    pub durable_before: Sequence,
    /// The position in the body of a truncation or a release.
    pub position: Option<Sequence>,
    /// The length of its payload in bytes.
    pub length: u64,
    /// The first bytes of its payload.
    pub preview: Vec<u8>,
    /// Whether it is valid and belongs to the journal.
    pub standing: FrameValidity,
}

/// Whether a frame is valid and belongs to its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameValidity {
    /// Valid, and belongs to the journal.
    Valid,
    /// Valid, but after the end of the records.
    Stray,
    /// Invalid: its checksum does not match, or it does not continue the frame before it.
    Invalid,
}

/// How a journal ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// There is no segment yet.
    Empty,
    /// A seal confirms that all records are durable, and none is missing.
    Sealed {
        /// Position of the last record.
        last: Sequence,
        /// The file in which the records end.
        file: String,
        /// The offset in that file.
        offset: u64,
    },
    /// Only zeros follow the last record: the last group commit was written, but not sealed.
    Open {
        /// Position of the last record.
        last: Sequence,
        /// The file in which the records end.
        file: String,
        /// The offset in that file.
        offset: u64,
    },
    /// A torn tail follows the last record. Recovery removes it. Nothing in the journal indicates that any of
    /// it was acknowledged.
    Torn {
        /// The last record that is whole.
        last: Sequence,
        /// The file in which the records end.
        file: String,
        /// The offset in that file.
        offset: u64,
    },
    /// A durable record is missing, so the journal cannot be opened.
    Damaged {
        /// The last record that is whole.
        last: Sequence,
        /// The file with the damage.
        file: String,
        /// The offset in that file.
        offset: u64,
        /// A record that was durable.
        proven: Sequence,
        /// The file with the frame that proves that record `proven` was durable.
        proof_file: String,
        /// The offset of that frame.
        proof_offset: u64,
    },
    /// The first frame of the oldest segment is invalid, so the journal cannot be opened.
    Headless,
}

/// Reads the directory of a journal in any state, and changes nothing.
///
/// The reads are not atomic, so a concurrent writer can make records or segments seem missing. A journal that
/// seems damaged is read up to three times, but only a report on a journal that is not in use is conclusive.
pub fn inspect(disk: &dyn Disk) -> io::Result<Inspection> {
    for _ in 1..ATTEMPTS {
        match inspect_once(disk) {
            Ok(found) if matches!(found.ending, Ending::Damaged { .. } | Ending::Headless) => {}
            Ok(found) if !found.problems.is_empty() => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }
    }
    inspect_once(disk)
}

fn inspect_once(disk: &dyn Disk) -> io::Result<Inspection> {
    let mut files = disk.list()?;
    files.sort_unstable();
    let names = FileNames::guess(&files);
    let mut scan = Scan::default();
    let mut segments: Vec<InspectedSegment> = Vec::new();
    let mut problems = Vec::new();
    for file in files {
        let number = match names.read(&file) {
            FileKind::Segment(number) => number,
            FileKind::Temporary => continue,
            FileKind::Foreign => {
                problems.push(format!("{file} is not a segment of the same journal"));
                continue;
            }
            FileKind::Other => continue,
        };
        let expected = segments.last().map_or(number, |last| last.number + 1);
        if number != expected {
            problems.push(format!("{} is missing", names.segment(expected)));
        }
        let handle = disk.open(&file)?;
        let mut bytes = vec![0; usize::try_from(handle.length()?).unwrap_or(usize::MAX)];
        handle.read_at(&mut bytes, 0)?;
        segments.push(inspect_segment(&mut scan, file, number, &bytes));
    }
    let Some(first) = segments.first().map(|oldest| oldest.number) else {
        return Ok(Inspection {
            segments,
            ending: Ending::Empty,
            problems,
        });
    };
    if scan.lacks_segments_before(first) {
        problems.push(format!(
            "{} is missing: it was not released",
            names.segment(first - 1)
        ));
    }
    for segment in &segments {
        let fault = segment.header_fault.as_ref();
        problems.extend(fault.map(|fault| format!("{}: {fault}", segment.file)));
    }
    Ok(Inspection {
        ending: ending(&scan, &names),
        segments,
        problems,
    })
}

fn inspect_segment(scan: &mut Scan, file: String, number: u64, bytes: &[u8]) -> InspectedSegment {
    let mut frames = Vec::new();
    let scanned = scan.read(number, bytes, &mut |address, frame, standing| {
        frames.push(InspectedFrame::of(address, frame, standing));
    });
    if let Some((offset, Stop::Invalid)) = scanned.end {
        frames.retain(|frame| frame.offset != offset);
        frames.extend(InspectedFrame::invalid(bytes, offset));
        frames.sort_by_key(|frame| frame.offset);
    }
    InspectedSegment {
        file,
        number,
        length: bytes.len() as u64,
        header_fault: segment::check_header(bytes, number, bytes.len() as u64)
            .err()
            .map(|fault| fault.to_string()),
        frames,
        tail: scanned.end.map(|(offset, _)| offset),
        leftover: scanned.leftover,
    }
}

fn ending(scan: &Scan, names: &FileNames) -> Ending {
    let Some(tail) = scan.tail else {
        return Ending::Headless;
    };
    let (last, file, offset) = (
        scan.last,
        names.segment(tail.address.segment),
        tail.address.offset,
    );
    if let Some(proof) = scan.proof_of_loss() {
        return Ending::Damaged {
            last,
            file,
            offset,
            proven: proof.sequence,
            proof_file: names.segment(proof.address.segment),
            proof_offset: proof.address.offset,
        };
    }
    match tail.stop {
        Stop::Seal { .. } => Ending::Sealed { last, file, offset },
        Stop::Zeros => Ending::Open { last, file, offset },
        Stop::Invalid => Ending::Torn { last, file, offset },
    }
}

impl InspectedFrame {
    fn of(address: Address, frame: &Frame<'_>, standing: FrameRole) -> InspectedFrame {
        let payload = frame.payload();
        InspectedFrame {
            offset: address.offset,
            kind: Some(frame.kind),
            sequence: frame.sequence,
            durable_before: frame.durable_before,
            position: frame.position(),
            length: payload.len() as u64,
            preview: payload[..payload.len().min(PREVIEW_BYTES)].to_vec(),
            standing: match standing {
                FrameRole::Chained | FrameRole::Seal => FrameValidity::Valid,
                FrameRole::Stray => FrameValidity::Stray,
            },
        }
    }

    /// The unverified header of the bytes at `offset`.
    fn invalid(bytes: &[u8], offset: u64) -> Option<InspectedFrame> {
        let bytes = bytes.get(usize::try_from(offset).ok()?..)?;
        let unverified_header = Frame::unverified_header(bytes)?;
        let body = &bytes[crate::format::frame::HEADER_BYTES..];
        Some(InspectedFrame {
            offset,
            kind: unverified_header.kind,
            sequence: unverified_header.sequence,
            durable_before: unverified_header.durable_before,
            position: None,
            length: unverified_header.body_bytes,
            preview: body[..body.len().min(PREVIEW_BYTES)].to_vec(),
            standing: FrameValidity::Invalid,
        })
    }
}
