//! The in-memory index of a journal: the locations of its segments and records.

use crate::format::segment::Segment;
use crate::sequence::Sequence;

/// The offset and size of a record's frame inside its segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

impl Extent {
    pub(crate) fn new(offset: u64, bytes: u64) -> Extent {
        let (Ok(offset), Ok(bytes)) = (u32::try_from(offset), u32::try_from(bytes)) else {
            unreachable!("a segment is at most 1 GiB long");
        };
        Extent { offset, bytes }
    }
}

/// A segment's number and first position, which suffice to decide when a release lets the segment be removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentStart {
    pub(crate) number: u64,
    /// The position of its first record, or of the next record if it is empty.
    pub(crate) first: Sequence,
}

/// The locations of a segment's records. Keeps the file open.
pub(crate) struct SegmentIndex {
    pub(crate) segment: Segment,
    /// The position of its first record, or of the next record if it is empty.
    pub(crate) first: Sequence,
    /// The locations of the records from `first` on, without a gap.
    pub(crate) records: Vec<Extent>,
}

impl SegmentIndex {
    pub(crate) fn start(&self) -> SegmentStart {
        SegmentStart {
            number: self.segment.number,
            first: self.first,
        }
    }

    /// The position after the last record.
    pub(crate) fn end(&self) -> Sequence {
        Sequence::new(self.first.get() + self.records.len() as u64)
    }
}
