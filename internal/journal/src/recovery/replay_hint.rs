//! The replay hint: lets recovery skip the records that the owner has stored elsewhere.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::error::OpenError;
use crate::options::Options;
use crate::sequence::Sequence;

/// A replay hint: the records that the owner has stored elsewhere. Recovery does not replay them, and reads
/// only the beginning of their segments.
///
/// Only for owners that never truncate the journal: a wanted record is replayed even if a truncation among
/// the skipped records has removed it.
pub struct ReplayHint<'a> {
    /// The position from which all records are replayed.
    pub from: Sequence,
    /// Earlier records that are also replayed, unless they were released since.
    pub also: BTreeSet<Sequence>,
    /// Records before this one may have been released. Use the result of
    /// [`Journal::first`](crate::Journal::first) when the hint is taken, or the landmark if that is earlier.
    /// Recovery reads later releases from the journal itself. If this value marks a record after the landmark
    /// as released, recovery returns [`OpenError::Unfamiliar`].
    pub released: Sequence,
    /// The position of a record that ties the hint to its journal. It must be at or after `from`, and durable
    /// when the hint is taken.
    pub landmark: Sequence,
    /// Returns whether the payload found at `landmark` is the expected one. This detects a hint that belongs
    /// to another journal.
    pub recognise: &'a dyn Fn(&[u8]) -> bool,
}

impl ReplayHint<'_> {
    pub(crate) fn wants(&self, sequence: Sequence) -> bool {
        sequence >= self.from || self.also.contains(&sequence)
    }

    pub(crate) fn mismatch_error(&self, options: &Options) -> OpenError {
        OpenError::Unfamiliar {
            journal: options.name,
            sequence: self.landmark,
        }
    }

    pub(crate) fn wants_some_of(&self, records: Range<Sequence>) -> bool {
        records.end > self.from || (records.start < records.end && self.also.range(records).next().is_some())
    }
}
