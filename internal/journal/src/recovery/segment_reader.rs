//! Reads a segment into memory, in one call or in chunks.

use crate::error::OpenError;
use crate::format::segment::{self, Segment};
use crate::format::segment_directory::SegmentDirectory;
use crate::options::{Options, SEGMENT_BYTES_MAX};

pub(crate) struct SegmentReader {
    segment: Segment,
    /// A buffer of the segment's length. The part that was not read yet is zero.
    bytes: Vec<u8>,
    read: usize,
}

/// Reads all of a segment, and checks its header.
pub(crate) fn read_segment(
    directory: &SegmentDirectory,
    options: &Options,
    number: u64,
) -> Result<(Segment, Vec<u8>), OpenError> {
    let mut reader = SegmentReader::open(directory, options, number)?;
    reader.read_chunk(directory, usize::MAX)?;
    reader.finish(options)
}

impl SegmentReader {
    pub(crate) fn open(
        directory: &SegmentDirectory,
        options: &Options,
        number: u64,
    ) -> Result<SegmentReader, OpenError> {
        let name = directory.names.segment(number);
        let file = directory.with_context("open", &name, directory.disk.open(&name))?;
        let length = directory.with_context("read", &name, file.length())?;
        if length > SEGMENT_BYTES_MAX {
            let reason = format!("it is {length} bytes long, more than any segment");
            return Err(options.unusable_segment(&name, reason));
        }
        Ok(SegmentReader {
            segment: Segment {
                number,
                name: name.into(),
                file,
                length,
            },
            bytes: vec![0; length as usize],
            read: 0,
        })
    }

    /// Reads the next `at_most` bytes. True once the whole segment has been read.
    pub(crate) fn read_chunk(
        &mut self,
        directory: &SegmentDirectory,
        at_most: usize,
    ) -> Result<bool, OpenError> {
        let end = self.read.saturating_add(at_most).min(self.bytes.len());
        let chunk = &mut self.bytes[self.read..end];
        let read = self.segment.file.read_at(chunk, self.read as u64);
        directory.with_context("read", &self.segment.name, read)?;
        self.read = end;
        Ok(end == self.bytes.len())
    }

    /// Checks the header, and returns the segment with its bytes.
    pub(crate) fn finish(self, options: &Options) -> Result<(Segment, Vec<u8>), OpenError> {
        assert_eq!(self.read, self.bytes.len(), "a segment is read to its end");
        let Segment { number, length, .. } = self.segment;
        segment::check_header(&self.bytes, number, length)
            .map_err(|fault| options.unusable_segment(&self.segment.name, fault.to_string()))?;
        Ok((self.segment, self.bytes))
    }
}
