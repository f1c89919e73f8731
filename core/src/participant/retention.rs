//! Tracks which journal records a participant still needs, so that the older ones can be released (R7).

use std::collections::{BTreeMap, VecDeque};

use crate::{Position, TransactionId};

/// Maximum extents in the index. Above the limit, the index merges the smallest pair of adjacent extents. The
/// limit exists because every bookmark contains all extents, and must not grow with the retention window.
/// Merging delays the release of records by about 1% of the window.
pub const MAX_EXTENTS: usize = 256;

/// Maximum Prepared records that a bookmark lists, oldest first. Only a large number of branches in flight
/// exceeds the limit. Replay then reads the journal from the first omitted record on.
const MAX_BOOKMARK_PROMISES: usize = 1024;

/// The index of needed journal records: enough to retain every prepared branch, and to rebuild a lost branch
/// table.
///
/// An *end record* is the Committed or Aborted record of a branch. A Prepared record is needed until the
/// branch's end record is durable and its outcome is in the branch table. An end record is needed until its
/// transaction is closed. All records before the first needed one can be released.
#[derive(Clone, Debug, Default)]
pub struct RetentionIndex {
    /// The number of end records that fills an extent; a merged extent has more. Extents are released whole.
    ends_per_extent: u64,
    /// Prepared records of branches whose outcome is not in the branch table yet.
    promises: BTreeMap<TransactionId, Position>,
    /// The extents of durable end records, oldest first.
    ends: VecDeque<Extent>,
    /// The latest durable end record.
    last_end: Option<(Position, TransactionId)>,
}

/// A range of the journal, with a summary of its Committed and Aborted records (end records).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Position of the first end record.
    pub first: Position,
    /// Number of end records.
    pub count: u64,
    /// The highest transaction id in these records.
    pub highest: TransactionId,
}

/// A snapshot of the index as of the latest Committed or Aborted record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoveredPart {
    /// Position of that record.
    pub position: Position,
    /// The transaction of that record.
    pub transaction: TransactionId,
    /// The position from which replay reads every record.
    pub read_from: Position,
    /// The Prepared records before `read_from` that replay still needs.
    pub promises: Vec<Position>,
    /// Extents that are not released.
    pub ends: Vec<Extent>,
}

impl RetentionIndex {
    /// An empty index. With larger extents the index is smaller, and the journal is released later.
    pub fn new(ends_per_extent: u64) -> Self {
        Self {
            ends_per_extent,
            ..Self::default()
        }
    }

    /// Restores the extents from a bookmark. The Prepared records are added later, when replay reads them.
    pub fn resume(
        ends_per_extent: u64,
        ends: impl IntoIterator<Item = Extent>,
        last_end: (Position, TransactionId),
    ) -> Self {
        Self {
            ends_per_extent,
            promises: BTreeMap::new(),
            ends: ends.into_iter().collect(),
            last_end: Some(last_end),
        }
    }

    /// Adds a Prepared record that was appended to the journal.
    pub fn note_prepared(&mut self, position: Position, transaction: TransactionId) {
        self.promises.insert(transaction, position);
    }

    /// Adds a durable Committed or Aborted record. Must be called in journal order.
    pub fn note_ended(&mut self, position: Position, transaction: TransactionId) {
        self.last_end = Some((position, transaction));
        match self.ends.back_mut() {
            Some(extent) if extent.count < self.ends_per_extent => {
                extent.count += 1;
                extent.highest = extent.highest.max(transaction);
            }
            Some(_) | None => self.ends.push_back(Extent {
                first: position,
                count: 1,
                highest: transaction,
            }),
        }
        if self.ends.len() > MAX_EXTENTS {
            self.merge_smallest();
        }
    }

    /// Drops the branch's Prepared record from the index, once the branch table has its outcome.
    pub fn note_stored(&mut self, transaction: TransactionId) {
        self.promises.remove(&transaction);
    }

    /// The first record that is still needed under the durable watermark `below`; none if no record is
    /// needed.
    pub fn first_needed(&mut self, below: TransactionId) -> Option<Position> {
        while self.ends.front().is_some_and(|extent| extent.highest < below) {
            self.ends.pop_front();
        }
        let ends = self.ends.front().map(|extent| extent.first);
        self.promises.values().copied().chain(ends).min()
    }

    /// A snapshot of the index for a bookmark; none before any branch has ended. The outcome of the latest
    /// end record must already be in the branch table.
    pub fn covered_part(&self) -> Option<CoveredPart> {
        let (position, transaction) = self.last_end?;
        let earlier = self.promises.values().filter(|promise| **promise < position);
        let mut promises: Vec<Position> = earlier.copied().collect();
        promises.sort_unstable();
        let read_from = promises.get(MAX_BOOKMARK_PROMISES).copied().unwrap_or(position);
        promises.truncate(MAX_BOOKMARK_PROMISES);
        Some(CoveredPart {
            position,
            transaction,
            read_from,
            promises,
            ends: self.ends.iter().copied().collect(),
        })
    }

    fn merge_smallest(&mut self) {
        let ends_of_both = |at: &usize| self.ends[*at].count.saturating_add(self.ends[*at + 1].count);
        // Excludes the last extent, which is still growing.
        let shortest = (0..self.ends.len().saturating_sub(2)).min_by_key(ends_of_both);
        if let Some(at) = shortest
            && let Some(later) = self.ends.remove(at + 1)
        {
            let extent = &mut self.ends[at];
            extent.count = extent.count.saturating_add(later.count);
            extent.highest = extent.highest.max(later.highest);
        }
    }

    /// The numbers of Prepared records and of extents in the index.
    pub fn sizes(&self) -> (usize, usize) {
        (self.promises.len(), self.ends.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;

    const ENDS_PER_EXTENT: u64 = 8;

    fn transaction(n: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(n), 0)
    }

    #[test]
    fn an_end_record_is_kept_until_its_id_is_closed() {
        let mut index = RetentionIndex::new(ENDS_PER_EXTENT);
        assert_eq!(index.first_needed(transaction(1)), None);
        // The highest id of the first extent is in its middle.
        let extent = ENDS_PER_EXTENT;
        for n in 0..2 * extent {
            let id = if n == extent / 2 { 10 * extent } else { n };
            index.note_ended(Position(n + 1), transaction(id));
        }
        assert_eq!(index.first_needed(transaction(3 * extent)), Some(Position(1)));
        assert_eq!(index.first_needed(transaction(10 * extent)), Some(Position(1)));
        assert_eq!(index.first_needed(transaction(10 * extent + 1)), None);
        index.note_ended(Position(5000), transaction(20 * extent));
        assert_eq!(
            index.first_needed(transaction(10 * extent + 1)),
            Some(Position(5000))
        );
    }

    #[test]
    fn a_bounded_index_retains_little_more_than_necessary() {
        let mut index = RetentionIndex::new(ENDS_PER_EXTENT);
        let ends = 20 * MAX_EXTENTS as u64 * ENDS_PER_EXTENT;
        for n in 1..=ends {
            index.note_ended(Position(n), transaction(n));
        }
        assert!(index.sizes().1 <= MAX_EXTENTS, "{:?}", index.sizes());
        for closed in (1..=10).map(|tenth| tenth * ends / 10) {
            let needed = index.first_needed(transaction(closed)).unwrap().0;
            assert!(needed <= closed, "{needed} of {closed} is needed");
            assert!(closed - needed <= ends / 50, "{needed} of {closed}");
        }
    }

    #[test]
    fn a_bookmark_lists_the_oldest_promises_and_replay_scans_the_rest() {
        let mut index = RetentionIndex::new(ENDS_PER_EXTENT);
        assert!(index.covered_part().is_none());
        let open = MAX_BOOKMARK_PROMISES as u64 + 5;
        for n in 1..=open {
            // Later Prepared records have lower ids.
            index.note_prepared(Position(n), transaction(10_000 - n));
        }
        index.note_ended(Position(open + 1), transaction(10_000 - 1));
        index.note_stored(transaction(10_000 - 1));
        // Replay reads everything after the latest end record anyway.
        index.note_prepared(Position(open + 2), transaction(1));
        let part = index.covered_part().unwrap();
        let named = (2..open - 3).map(Position).collect::<Vec<_>>();
        assert_eq!((part.position, part.promises), (Position(open + 1), named));
        assert_eq!(part.read_from, Position(open - 3));
    }
}
