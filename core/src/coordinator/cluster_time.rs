//! Cluster time, which is immune to jumps of wall clocks (R8), and the watermark that it advances (R7).
//!
//! The table holds the time. The leader advances it, never past the clocks of a majority, and at most
//! 1/[`CATCH_UP`] faster than its own monotonic clock. So a forward clock jump closes no transaction early.
//! Without a leader the time does not advance, which only extends the retention of records. [`retained_for`]
//! extends the retention window to compensate for the faster rate during catch-up.

use std::time::Duration;

use super::Refusal;
use crate::mutants::{self, Mutant};
use crate::table::{CATCH_UP, Horizon, Settings, max_time_step, retained_for};
use crate::{Timestamp, TransactionId};

/// The wall clocks of the voters that answered the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WallClocks {
    /// The leader's own clock.
    pub own: Timestamp,
    /// The clocks of other voters.
    pub others: Vec<Timestamp>,
    /// The number of voters, including those that did not answer.
    pub voters: usize,
}

impl WallClocks {
    /// The lower and the upper median; none without a majority. If the two differ, either may be wrong. So
    /// the leader closes transactions by the lower one, and refuses premature ids by the upper one.
    fn medians(&self) -> Option<(Timestamp, Timestamp)> {
        let mut clocks = self.others.clone();
        clocks.push(self.own);
        if clocks.len() * 2 <= self.voters {
            return None;
        }
        clocks.sort_unstable();
        Some((clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]))
    }
}

/// A leader's state for cluster time. `now` is always its monotonic clock: the time since a fixed start.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock {
    term: u64,
    /// The monotonic time up to which elapsed time is already included in cluster time.
    counted_until: Duration,
    /// The initial cluster time that this leader proposed in this term, if any, and the monotonic time of the
    /// proposal.
    first: Option<(Timestamp, Duration)>,
    /// The upper median of a majority's clocks, and when it was read.
    majority: Option<(Timestamp, Duration)>,
}

impl ClusterClock {
    /// Called when the node becomes the leader. Time that elapsed before `now` does not advance cluster time.
    pub fn become_leader(&mut self, term: u64, now: Duration) {
        if term != self.term {
            self.first = None;
        }
        self.term = term;
        self.counted_until = now;
    }

    /// Stores the upper median of a majority's clocks for [`majority_time`](Self::majority_time), and returns
    /// the lower one. None without a majority.
    pub fn read(&mut self, clocks: &WallClocks, now: Duration) -> Option<Timestamp> {
        let (low, high) = clocks.medians()?;
        self.majority = Some((high, now));
        Some(low)
    }

    /// The next horizon to propose, under the settings of the cluster and the retention window in force; none
    /// without the clocks of a majority.
    pub fn next_horizon(
        &mut self,
        clocks: &WallClocks,
        known: Horizon,
        (settings, window): (Option<Settings>, Duration),
        now: Duration,
    ) -> Option<Horizon> {
        let Some(settings) = settings else {
            return self.advance(clocks, known, window, now);
        };
        let next = self.advance(clocks, settings.starting_horizon(known), window, now)?;
        Some(settings.limit(next, known))
    }

    /// The [next horizon](Self::next_horizon) of a cluster without settings.
    pub fn advance(
        &mut self,
        clocks: &WallClocks,
        known: Horizon,
        window: Duration,
        now: Duration,
    ) -> Option<Horizon> {
        let low = self.read(clocks, now)?;
        // Each interval is counted only once, even if the proposal that contains it is lost.
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.counted_until, now));
        let time = if mutants::is_on(Mutant::M14) {
            clocks.own
        } else if known.time == Timestamp::default() {
            self.first_time(low, window, now)
        } else {
            next_time(known.time, low, elapsed, window)
        };
        let watermark = TransactionId::first_at(time.before(retained_for(window)));
        Some(Horizon { time, watermark })
    }

    /// The initial cluster time, taken from the wall clocks. The jump is safe, because no transaction can be
    /// closed early yet.
    ///
    /// If a leader briefly loses its quorum, its first proposal may still be committed later. So its next
    /// proposals advance from the first proposed time. Reading the wall clocks again would let a clock jump
    /// move cluster time.
    fn first_time(&mut self, low: Timestamp, window: Duration, now: Duration) -> Timestamp {
        match self.first {
            Some((time, since)) => next_time(time, low, now.saturating_sub(since), window),
            None => {
                self.first = Some((low, now));
                low
            }
        }
    }

    /// The time according to a majority's clocks; none before they were read.
    pub fn majority_time(&self, now: Duration) -> Option<Timestamp> {
        let (time, since) = self.majority?;
        Some(time.after(now.saturating_sub(since)))
    }
}

/// The next cluster time. It advances by slightly more than `elapsed`, capped by the maximum step and by the
/// majority's clocks.
fn next_time(known: Timestamp, low: Timestamp, elapsed: Duration, window: Duration) -> Timestamp {
    let step = (elapsed + elapsed / CATCH_UP).min(max_time_step(window));
    low.min(known.after(step)).max(known)
}

/// Checks the id of a transaction that has no record. Refuses an id that is closed, or whose timestamp is so
/// far ahead that its record would be retained for too long.
pub(crate) fn check_age(
    transaction: TransactionId,
    horizon: Horizon,
    tolerance: Duration,
    majority_time: impl FnOnce() -> Option<Timestamp>,
) -> Result<(), Refusal> {
    if horizon.has_closed(transaction) {
        let watermark = horizon.watermark;
        return Err(Refusal::Expired {
            transaction,
            watermark,
        });
    }
    if transaction.timestamp() <= horizon.time.after(tolerance) {
        return Ok(());
    }
    let now = majority_time().ok_or(Refusal::TimeUnknown)?;
    if transaction.timestamp() <= now.after(tolerance) {
        return Ok(());
    }
    Err(Refusal::Premature {
        transaction,
        ahead: transaction.timestamp().since(now),
        tolerance,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    fn clocks(own: u64, others: &[u64], voters: usize) -> WallClocks {
        WallClocks {
            own: at(own),
            others: others.iter().copied().map(at).collect(),
            voters,
        }
    }

    #[test]
    fn the_median_ignores_one_wrong_clock_and_needs_a_majority() {
        let day = 86_400_000;
        for wrong in [0, 5 * day - day, 5 * day + day, u64::MAX] {
            let medians = clocks(5 * day, &[wrong, 5 * day], 3).medians();
            assert_eq!(medians, Some((at(5 * day), at(5 * day))), "{wrong}");
        }
        assert_eq!(clocks(9, &[7], 3).medians(), Some((at(7), at(9))));
        assert_eq!(clocks(9, &[], 3).medians(), None);
        assert_eq!(clocks(9, &[7], 4).medians(), None);
    }

    #[test]
    fn cluster_time_is_monotonic_and_its_rate_is_bounded() {
        let cases = [
            (at(500_000), at(501_000), SECOND, at(501_000)),
            // All clocks jump forward.
            (at(500_000), at(900_000), SECOND, at(501_015)),
            // All clocks jump back.
            (at(500_000), at(100_000), SECOND, at(500_000)),
            // No time has elapsed since the node became the leader.
            (at(500_000), at(900_000), Duration::ZERO, at(500_000)),
            // After a long pause the time advances by the maximum step.
            (at(500_000), at(900_000), SECOND * 20, at(520_000)),
            (at(500_000), at(900_000), DAY, at(520_000)),
        ];
        for (known, low, elapsed, expected) in cases {
            assert_eq!(
                next_time(known, low, elapsed, DAY),
                expected,
                "{known} {low} {elapsed:?}"
            );
        }
    }

    #[test]
    fn a_clock_jump_does_not_overtake_a_pending_initial_time() {
        let mut clock = ClusterClock::default();
        let mut first = |term, shown, now| {
            clock.become_leader(term, now);
            let horizon = clock.advance(&clocks(shown, &[shown], 3), Horizon::default(), DAY, now);
            horizon.map(|horizon| horizon.time)
        };
        assert_eq!(first(3, 500_000, SECOND), Some(at(500_000)));
        assert_eq!(first(3, 900_000, SECOND * 2), Some(at(501_015)));
        // By a later term, the earlier proposal is either applied or permanently lost.
        assert_eq!(first(4, 900_000, SECOND * 2), Some(at(900_000)));
    }

    #[test]
    fn ids_are_refused_below_the_watermark_and_far_ahead_of_a_majority() {
        let horizon = Horizon {
            time: at(100_000),
            watermark: TransactionId::first_at(at(50_000)),
        };
        let check = |ms, majority: Option<u64>| {
            let transaction = TransactionId::new(at(ms), 1);
            check_age(transaction, horizon, SECOND, || majority.map(at))
        };
        assert!(matches!(check(49_999, None), Err(Refusal::Expired { .. })));
        assert_eq!(check(50_000, None), Ok(()));
        assert_eq!(check(101_000, None), Ok(()));
        assert_eq!(check(101_001, None), Err(Refusal::TimeUnknown));
        assert_eq!(check(111_000, Some(110_000)), Ok(()));
        assert!(matches!(
            check(111_001, Some(110_000)),
            Err(Refusal::Premature { ahead, .. }) if ahead.as_millis() == 1001
        ));
    }
}
