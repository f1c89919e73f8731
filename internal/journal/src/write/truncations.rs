//! The positions that truncations have removed.

use std::collections::VecDeque;
use std::ops::Range;

use crate::sequence::Sequence;

/// Ordered ranges of positions, without overlap.
#[derive(Debug, Default)]
pub(crate) struct Truncations {
    ranges: VecDeque<Range<Sequence>>,
}

impl Truncations {
    /// Adds a truncation that removes the positions `from..by`; `by` is the position of the truncation record
    /// itself. Truncations have to be added in the order of `by`.
    pub(crate) fn cut(&mut self, from: Sequence, by: Sequence) {
        assert!(
            from <= by,
            "a truncation at {by} cannot remove records from {from} on"
        );
        let mut start = from;
        while let Some(last) = self.ranges.back()
            && last.end >= from
        {
            start = start.min(last.start);
            self.ranges.pop_back();
        }
        if start < by {
            self.ranges.push_back(start..by);
        }
    }

    pub(crate) fn contains(&self, sequence: Sequence) -> bool {
        let after = self.ranges.partition_point(|range| range.start <= sequence);
        after > 0 && sequence < self.ranges[after - 1].end
    }

    /// Deletes the ranges before `first`, which is the first position that has not been released.
    pub(crate) fn forget_before(&mut self, first: Sequence) {
        let forgotten = self.ranges.partition_point(|range| range.end <= first);
        self.ranges.drain(..forgotten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivors(cuts: &[(u64, u64)], until: u64) -> Vec<u64> {
        let mut truncated = Truncations::default();
        for (after, by) in cuts {
            truncated.cut(Sequence::new(after + 1), Sequence::new(*by));
        }
        (1..=until)
            .filter(|number| !truncated.contains(Sequence::new(*number)))
            .collect()
    }

    #[test]
    fn a_truncation_removes_the_positions_after_the_kept_one() {
        assert_eq!(survivors(&[(2, 5)], 6), [1, 2, 5, 6]);
        assert_eq!(survivors(&[(4, 5)], 6), [1, 2, 3, 4, 5, 6], "empty truncation");
        assert_eq!(survivors(&[(0, 5)], 6), [5, 6]);
    }

    #[test]
    fn later_truncations_merge_with_earlier_ones() {
        assert_eq!(
            survivors(&[(4, 6), (2, 8)], 9),
            [1, 2, 8, 9],
            "second truncation covers the first"
        );
        assert_eq!(
            survivors(&[(2, 6), (4, 8)], 9),
            [1, 2, 8, 9],
            "second truncation overlaps the first"
        );
        assert_eq!(
            survivors(&[(2, 5), (5, 8)], 9),
            [1, 2, 5, 8, 9],
            "adjacent truncations"
        );
        assert_eq!(
            survivors(&[(1, 4), (5, 7)], 9),
            [1, 4, 5, 7, 8, 9],
            "disjoint truncations"
        );
    }

    #[test]
    fn only_ranges_before_the_first_position_are_dropped() {
        let mut truncated = Truncations::default();
        truncated.cut(Sequence::new(2), Sequence::new(4));
        truncated.cut(Sequence::new(6), Sequence::new(9));
        truncated.forget_before(Sequence::new(7));
        assert!(!truncated.contains(Sequence::new(3)), "forgotten");
        assert!(truncated.contains(Sequence::new(8)));
    }
}
