//! The errors of a journal, and whether they are definite. One of them is fatal: after a [`JournalFailure`]
//! the journal accepts nothing more (R10).

use std::error::Error;
use std::io;
use std::sync::Arc;

use crate::sequence::Sequence;

/// Why a journal could not be opened. No valid record was changed, but a torn tail may have been zeroed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The options contradict each other, or exceed a limit.
    #[error("invalid options for the {journal}: {reason}")]
    Options {
        /// The name of the journal.
        journal: &'static str,
        /// The violated constraint, with the offending values.
        reason: String,
    },
    /// An operation on the disk failed.
    #[error(transparent)]
    Disk(#[from] JournalFailure),
    /// A file has the extension of a segment, but does not belong to this journal.
    #[error(
        "{file} is not a segment of the {journal}: the directory must hold the segments of one journal only. \
         Move the file away if it does not belong here."
    )]
    ForeignFile {
        /// The name of the journal.
        journal: &'static str,
        /// The name of the file.
        file: String,
    },
    /// There is a gap in the segments, or unreleased segments are missing before the oldest one.
    #[error("the {journal} lacks {file}: {reason}. {repair}")]
    MissingSegment {
        /// The name of the journal.
        journal: &'static str,
        /// The file that is missing.
        file: String,
        /// Why the file should exist.
        reason: String,
        /// The remedy for the operator, which ends the message.
        repair: &'static str,
    },
    /// The size, the header or the first frame of a segment is wrong.
    #[error("the {journal} cannot use {file}: {reason}. {repair}")]
    UnusableSegment {
        /// The name of the journal.
        journal: &'static str,
        /// Name of the unusable segment.
        file: String,
        /// Why the segment is unusable.
        reason: String,
        /// The remedy for the operator, which ends the message.
        repair: &'static str,
    },
    /// A record that was durable is missing or damaged.
    #[error(
        "the {journal} is damaged: {file} holds no valid record at offset {offset}, after record {last_good}, \
         but {proof_file} shows at offset {proof_offset} that record {proven} was durable. {repair}"
    )]
    Damaged {
        /// The name of the journal.
        journal: &'static str,
        /// The file with the damage.
        file: String,
        /// The offset at which the valid records end.
        offset: u64,
        /// The last valid record before the damage.
        last_good: Sequence,
        /// A later record that was durable.
        proven: Sequence,
        /// The file with the frame that proves that record `proven` was durable.
        proof_file: String,
        /// The offset of that frame.
        proof_offset: u64,
        /// The remedy for the operator, which ends the message.
        repair: &'static str,
    },
    /// The replay hint belongs to another journal, or is stale because records after its landmark were
    /// released. Nothing was changed. The journal itself may be intact: open it again without the hint.
    #[error(
        "the replay hint does not match the {journal}: its landmark, record {sequence}, is missing or different, or later \
         records were released"
    )]
    Unfamiliar {
        /// The name of the journal.
        journal: &'static str,
        /// The position of the hint's landmark, the record by which the hint recognises its journal.
        sequence: Sequence,
    },
    /// The journal's owner has returned an error for a record during the replay.
    #[error("record {sequence} of the {journal} was refused at replay: {source}")]
    Refused {
        /// The name of the journal.
        journal: &'static str,
        /// Position of the refused record.
        sequence: Sequence,
        /// The owner's error.
        source: Box<dyn Error + Send + Sync>,
    },
}

/// Why a record was not appended, or did not become durable.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The payload is larger than the journal's limit. The record is not in the journal.
    #[error("a record of {length} bytes is too large for the {journal}: the limit is {max} bytes")]
    TooLarge {
        /// The name of the journal.
        journal: &'static str,
        /// The length of the payload in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The queue of the writer is full. The record is not in the journal; a later retry may succeed.
    #[error("the write queue of the {journal} is full: {queued} bytes are queued, and the limit is {max}")]
    Full {
        /// The name of the journal.
        journal: &'static str,
        /// The size of the queue in bytes.
        queued: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The journal was closed. The record is not in the journal.
    #[error("the {journal} is closed")]
    Closed {
        /// The name of the journal.
        journal: &'static str,
    },
    /// The journal has failed. If an append has returned this error, the record is not in the journal. If a
    /// callback has received it, the outcome is unknown.
    #[error(transparent)]
    Failed(#[from] JournalFailure),
}

impl AppendError {
    /// True only if the record is certainly not in the journal, and never will be.
    pub fn is_definite(&self) -> bool {
        !matches!(self, AppendError::Failed(_))
    }
}

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The journal was opened without [`reads_back`](crate::Options::reads_back), so it has no index for
    /// reads.
    #[error("record {sequence} cannot be read: the {journal} was opened for replay only")]
    ReplayedOnly {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
    },
    /// No record has this position yet.
    #[error("the {journal} has no record {sequence} yet; the next one is {next}")]
    NotYet {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
        /// The position that the next append will get.
        next: Sequence,
    },
    /// The journal's owner has released the record.
    #[error("record {sequence} of the {journal} was released; the first retained record is {first}")]
    Released {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
        /// The first position that can be read.
        first: Sequence,
    },
    /// The record was truncated.
    #[error("record {sequence} of the {journal} was truncated")]
    Truncated {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
    },
    /// The bytes on disk are not the record that was written.
    #[error("record {sequence} of the {journal} is damaged in {file} at offset {offset}")]
    Damaged {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
        /// The segment that holds the record.
        file: String,
        /// The offset of the record.
        offset: u64,
    },
    /// The disk could not be read.
    #[error("record {sequence} of the {journal} could not be read from {file}: {source}")]
    Disk {
        /// The name of the journal.
        journal: &'static str,
        /// The position passed to the read.
        sequence: Sequence,
        /// The segment that holds the record.
        file: String,
        /// The error of the disk.
        source: io::Error,
    },
}

/// A disk operation has failed. If the journal was open, it accepts no further appends (R10), and the process
/// must stop serving.
///
/// A record whose callback receives this error may or may not be in the journal after recovery. The journal
/// does not retry: after a failed sync, the kernel may report success for a second one although it has
/// dropped the data.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the {journal} could not {operation} {file}: {source}")]
pub struct JournalFailure {
    journal: &'static str,
    operation: &'static str,
    file: String,
    source: Arc<io::Error>,
}

impl JournalFailure {
    pub(crate) fn new(
        journal: &'static str,
        operation: &'static str,
        file: &str,
        source: io::Error,
    ) -> JournalFailure {
        JournalFailure {
            journal,
            operation,
            file: file.to_string(),
            source: Arc::new(source),
        }
    }

    /// The operation that failed: `write`, `sync`, `create`, ...
    pub fn operation(&self) -> &'static str {
        self.operation
    }

    /// The name of the file on which the operation failed.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// The kind of the operating system's error.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// The operating system's error number, if there is one.
    pub fn raw_os_error(&self) -> Option<i32> {
        self.source.raw_os_error()
    }
}
