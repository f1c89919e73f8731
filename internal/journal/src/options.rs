//! The name and the limits of a journal, checked when it is opened.

use std::time::Duration;

use crate::error::OpenError;
use crate::format::frame;
use crate::format::segment;

const MIB: u64 = 1024 * 1024;
const SEGMENT_BYTES_MIN: u64 = 4096;
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1024 * MIB;

/// The name and the limits of a journal.
///
/// The limits may change when the journal is reopened. Existing segments keep their size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The purpose of this journal, such as `raft log`. It appears in messages and, with dashes instead of
    /// spaces, in file names.
    pub name: &'static str,
    /// The remedy that error messages suggest when records are damaged.
    pub repair: &'static str,
    /// Size of a new segment file, from 4 KiB to 1 GiB. Recovery reads whole segments into memory. Default 64
    /// MiB.
    pub segment_bytes: u64,
    /// Maximum bytes of a record's payload. It must fit into a segment. Default 8 MiB.
    pub max_record_bytes: u32,
    /// Maximum bytes in the writer's queue. Further appends return the error `Full`. Default 64 MiB.
    pub max_queued_bytes: usize,
    /// Maximum bytes that share one sync. The limit bounds how long a group delays its first record. A record
    /// above the limit is written alone. Default 4 MiB.
    pub max_group_bytes: usize,
    /// Whether the owner reads records with [`Journal::read`](crate::Journal::read). This needs an open file
    /// for each segment and 8 bytes of memory for each record, so set it to false for a long journal that is
    /// only replayed. Default true.
    pub reads_back: bool,
    /// Linger: how long a record passed to [`append_lingering`](crate::Journal::append_lingering) may wait to
    /// share a forced write with later records. Default 50 ms.
    pub patience: Duration,
}

impl Options {
    /// The options of a journal with this name, with the default limits.
    pub fn new(name: &'static str) -> Options {
        Options {
            name,
            repair: "Restore this node from its peers or from a replica; never delete or edit the file.",
            segment_bytes: 64 * MIB,
            max_record_bytes: 8 * 1024 * 1024,
            max_queued_bytes: 64 * 1024 * 1024,
            max_group_bytes: 4 * 1024 * 1024,
            reads_back: true,
            patience: Duration::from_millis(50),
        }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let refuse = |reason: String| {
            Err(OpenError::Options {
                journal: self.name,
                reason,
            })
        };
        let name_fits = self
            .name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b" -_".contains(&byte));
        if self.name.is_empty() || !name_fits {
            return refuse(
                "the name must be one or more ASCII letters, digits, spaces, dashes or underscores"
                    .to_string(),
            );
        }
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes) {
            return refuse(format!(
                "segment_bytes is {}, but must be from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}",
                self.segment_bytes
            ));
        }
        if !self.segment_bytes.is_multiple_of(frame::ALIGNMENT) {
            return refuse(format!(
                "segment_bytes is {}, but must be a multiple of 8",
                self.segment_bytes
            ));
        }
        let largest = segment::largest_payload(self.segment_bytes);
        if u64::from(self.max_record_bytes) > largest {
            return refuse(format!(
                "max_record_bytes is {}, but a segment of {} bytes holds at most {largest}",
                self.max_record_bytes, self.segment_bytes
            ));
        }
        if self.max_queued_bytes < self.max_record_bytes as usize {
            return refuse(format!(
                "max_queued_bytes is {}, less than one record of max_record_bytes ({})",
                self.max_queued_bytes, self.max_record_bytes
            ));
        }
        Ok(())
    }

    pub(crate) fn missing_segment(&self, file: String, reason: String) -> OpenError {
        OpenError::MissingSegment {
            journal: self.name,
            file,
            reason,
            repair: self.repair,
        }
    }

    pub(crate) fn unusable_segment(&self, file: &str, reason: String) -> OpenError {
        OpenError::UnusableSegment {
            journal: self.name,
            file: file.to_string(),
            reason,
            repair: self.repair,
        }
    }
}
