//! The position of a record.

use std::fmt;

/// The position of a record in its journal.
///
/// The first record has position 1, and each later one the next position. The position of a durable record is
/// never reused, not even after a truncation, which itself occupies a position. Positions are comparable only
/// within one journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(u64);

impl Sequence {
    /// The position before the first record. It is the durable position of an empty journal.
    pub const BEFORE_FIRST: Sequence = Sequence(0);

    /// The position of the first record of a journal.
    pub const FIRST: Sequence = Sequence(1);

    /// The position with this number. 0 is the position before the first record.
    pub const fn new(number: u64) -> Sequence {
        Sequence(number)
    }

    /// The number of this position.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The position after this one.
    pub const fn next(self) -> Sequence {
        Sequence(self.0 + 1)
    }

    /// The position before this one, but at least `BEFORE_FIRST`.
    pub const fn previous(self) -> Sequence {
        Sequence(self.0.saturating_sub(1))
    }

    pub(crate) fn distance_from(self, earlier: Sequence) -> usize {
        assert!(earlier <= self, "position {earlier} is after position {self}");
        usize::try_from(self.0 - earlier.0).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
