//! Tracks which positions of an outbox were read, for a database in which they become visible in any order.

use std::collections::BTreeSet;
use std::mem::take;
use std::ops::RangeInclusive;

/// Above this many gaps, neighbouring gaps are merged, so the positions between them are read again.
const GAPS: usize = 500;

/// Maximum size of `Gaps::undeleted`: twice the number of messages that a relay holds in memory. Any further
/// rows are ones that the relay has dropped from memory, and it skips them if it reads them again.
const UNDELETED: usize = 4096;

/// Positions that may still become visible.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps {
    /// The highest position that was read. All higher ones are open: they may still become visible.
    after: i64,
    /// The gaps below `after`, in order.
    gaps: Vec<Gap>,
    /// Whether a skipped row lies between the last gap and `after`.
    ends_with_skipped: bool,
    /// Sent rows that are still in the outbox. Gaps are never merged across such a row: it would be read
    /// again, and while the broker is slow these rows could fill every page.
    undeleted: BTreeSet<i64>,
}

/// An inclusive range of open positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    first: i64,
    last: i64,
    /// Whether a skipped row lies between the previous gap and this one. Such gaps are never merged: skipped
    /// rows stay in the outbox, and reading them again could fill every page.
    follows_skipped: bool,
}

/// The outcome of a row in a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowUse {
    /// Its message is sent, and the row deleted.
    Sent,
    /// Its key is stopped, or its topic is unavailable.
    Skipped,
}

impl Gaps {
    /// The SQL condition for open positions.
    pub(super) fn condition(&self) -> String {
        format!("(position > {}{})", self.after, or_between(&self.gaps))
    }

    /// The highest position that was read.
    pub(super) fn after(&self) -> i64 {
        self.after
    }

    /// Whether a gap has a higher position than this one.
    pub(super) fn ends_above(&self, position: i64) -> bool {
        self.gaps.last().is_some_and(|gap| gap.last > position)
    }

    /// The SQL condition for the gaps that begin at this position or later. None if there are none.
    pub(super) fn gaps_from(&self, first: i64) -> Option<String> {
        let gaps = &self.gaps[self.gaps.partition_point(|gap| gap.first < first)..];
        (!gaps.is_empty()).then(|| format!("(false{})", or_between(gaps)))
    }

    /// Records positions as read. `rows` must be in ascending order. True if there are more gaps now; the
    /// caller then calls [`keep`](Self::keep) and [`merge`](Self::merge).
    pub(super) fn close(&mut self, rows: &[(i64, RowUse)]) -> bool {
        let before = self.gaps.len();
        for &(position, usage) in rows {
            let is_skipped = usage == RowUse::Skipped;
            if !is_skipped && self.undeleted.insert(position) && self.undeleted.len() > UNDELETED {
                self.undeleted.pop_first();
            }
            if position > self.after {
                if position > self.after + 1 {
                    self.gaps.push(Gap {
                        first: self.after + 1,
                        last: position - 1,
                        follows_skipped: take(&mut self.ends_with_skipped),
                    });
                }
                self.after = position;
                self.ends_with_skipped |= is_skipped;
                continue;
            }
            let index = self.gaps.partition_point(|gap| gap.last < position);
            let Some(&gap) = self.gaps.get(index).filter(|gap| gap.first <= position) else {
                continue;
            };
            let below = Gap {
                last: position - 1,
                ..gap
            };
            let above = Gap {
                first: position + 1,
                last: gap.last,
                follows_skipped: is_skipped,
            };
            self.gaps.splice(index..=index, [below, above]);
            for index in [index + 1, index] {
                if self.gaps[index].first > self.gaps[index].last {
                    self.remove(index);
                }
            }
        }
        self.gaps.len() > before
    }

    fn remove(&mut self, index: usize) {
        let follows_skipped = self.gaps.remove(index).follows_skipped;
        match self.gaps.get_mut(index) {
            Some(next) => next.follows_skipped |= follows_skipped,
            None => self.ends_with_skipped |= follows_skipped,
        }
    }

    /// Records that these rows were deleted.
    pub(super) fn record_deleted(&mut self, positions: &[i64]) {
        for position in positions {
            self.undeleted.remove(position);
        }
    }

    /// Drops the gaps within `searched` that have no row. `existing` has the positions of all their rows,
    /// including uncommitted ones.
    pub(super) fn keep(&mut self, existing: &[i64], searched: RangeInclusive<i64>) {
        for index in (0..self.gaps.len()).rev() {
            let Gap { first, last, .. } = self.gaps[index];
            let next = existing.get(existing.partition_point(|position| *position < first));
            let has_row = next.is_some_and(|position| *position <= last);
            if !has_row && searched.contains(&first) && searched.contains(&last) {
                self.remove(index);
            }
        }
    }

    /// Merges neighbours if there are too many gaps, unless a skipped or undeleted row lies between them.
    pub(super) fn merge(&mut self) {
        let mut excess = self.gaps.len().saturating_sub(GAPS);
        self.gaps.dedup_by(|next, previous| {
            let mut between = self.undeleted.range(previous.last..next.first);
            let merges = excess > 0 && !next.follows_skipped && between.next().is_none();
            if merges {
                previous.last = next.last;
                excess -= 1;
            }
            merges
        });
    }
}

fn or_between(gaps: &[Gap]) -> String {
    let between = |Gap { first, last, .. }: &Gap| format!(" or position between {first} and {last}");
    gaps.iter().map(between).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

    fn sent(positions: impl IntoIterator<Item = i64>) -> Vec<(i64, RowUse)> {
        positions
            .into_iter()
            .map(|position| (position, RowUse::Sent))
            .collect()
    }

    fn ranges(gaps: &Gaps) -> Vec<(i64, i64)> {
        gaps.gaps.iter().map(|gap| (gap.first, gap.last)).collect()
    }

    fn is_in_gap(gaps: &Gaps, position: i64) -> bool {
        let gap = gaps
            .gaps
            .get(gaps.gaps.partition_point(|gap| gap.last < position));
        gap.is_some_and(|gap| gap.first <= position)
    }

    #[test]
    fn missing_positions_stay_open() {
        let mut gaps = Gaps::default();
        assert!(gaps.close(&sent([3, 4, 8])));
        assert_eq!(
            gaps.condition(),
            "(position > 8 or position between 1 and 2 or position between 5 and 7)"
        );
        // Position 6 is written by an open transaction.
        gaps.keep(&[3, 4, 6, 8], ALL);
        assert_eq!(ranges(&gaps), [(5, 7)]);
        gaps.close(&sent([6, 9]));
        assert_eq!((gaps.after, ranges(&gaps)), (9, vec![(5, 5), (7, 7)]));
        gaps.keep(&[], ALL);
        assert_eq!(gaps.gaps_from(i64::MIN), None);
        assert!(!gaps.close(&sent([10])));
    }

    #[test]
    fn only_searched_gaps_are_dropped() {
        let mut gaps = Gaps::default();
        gaps.close(&sent([10, 20, 30]));
        gaps.keep(&[12], i64::MIN..=12);
        assert_eq!(ranges(&gaps), [(11, 19), (21, 29)]);
        assert_eq!(
            gaps.gaps_from(21).as_deref(),
            Some("(false or position between 21 and 29)")
        );
        gaps.keep(&[], 21..=i64::MAX);
        assert_eq!(ranges(&gaps), [(11, 19)]);
    }

    #[test]
    fn many_gaps_are_merged_once_the_rows_between_them_are_deleted() {
        let mut gaps = Gaps::default();
        let committed: Vec<i64> = (1..=2000).map(|n| 2 * n).collect();
        gaps.close(&sent(committed.clone()));
        let uncommitted: Vec<i64> = (1..=2000).map(|n| 2 * n - 1).collect();
        gaps.keep(&uncommitted, ALL);
        gaps.merge();
        assert!(!committed.iter().any(|position| is_in_gap(&gaps, *position)));
        gaps.record_deleted(&committed);
        gaps.merge();
        assert_eq!(gaps.gaps.len(), GAPS);
        assert!(uncommitted.iter().all(|position| is_in_gap(&gaps, *position)));
        assert!(gaps.gaps.windows(2).all(|pair| pair[0].last < pair[1].first));
    }

    #[test]
    fn a_pass_reads_each_skipped_row_once_and_leaves_uncommitted_ones_open() {
        const PAGE: usize = 512;
        // The rows repeat a pattern: `s` is skipped, `u` is uncommitted, and `-` was deleted.
        for pattern in ["s-", "su", "s-u-", "s---------", "uus-u--"] {
            let rows = |kind| -> Vec<i64> {
                let all = (1..12_000).zip(pattern.chars().cycle());
                all.filter(|row| row.1 == kind).map(|row| row.0).collect()
            };
            let (skipped, uncommitted) = (rows('s'), rows('u'));
            let mut existing = [&skipped[..], &uncommitted].concat();
            existing.sort_unstable();
            let (mut gaps, mut read) = (Gaps::default(), Vec::new());
            loop {
                let is_open = |position: &i64| *position > gaps.after || is_in_gap(&gaps, *position);
                let open = skipped.iter().copied().filter(is_open).take(PAGE);
                let page: Vec<_> = open.map(|position| (position, RowUse::Skipped)).collect();
                if page.is_empty() || read.len() > skipped.len() {
                    assert!(uncommitted.iter().all(is_open), "{pattern}");
                    break;
                }
                read.extend(page.iter().map(|row| row.0));
                gaps.close(&page);
                gaps.keep(&existing, ALL);
                gaps.merge();
            }
            assert!(
                read == skipped,
                "{pattern}: {} rows read of {}",
                read.len(),
                skipped.len()
            );
        }
    }
}
