//! Timestamps of the transaction ids that a node issues. A wrong wall clock makes an id neither closed nor premature (R7, R8).

use std::time::Duration;

use crate::Timestamp;
use crate::table::{Horizon, Settings};

/// Detects, by a node's monotonic clock, that its cluster time stands still. `now` is the time since a fixed start.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeProgress(Option<Observation>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    time: Timestamp,
    since: Duration,
    /// False for the time that the node finds at its start, which may be of any age.
    is_step: bool,
}

impl TimeProgress {
    /// Records the cluster time that the node has applied. Returns for how long the node has seen this value; zero without a cluster time.
    pub fn observe(&mut self, time: Timestamp, now: Duration) -> Duration {
        match self.0 {
            Some(last) if last.time == time && time != Timestamp::default() => now.saturating_sub(last.since),
            last => {
                let (since, is_step) = (now, last.is_some());
                self.0 = Some(Observation { time, since, is_step });
                Duration::ZERO
            }
        }
    }

    fn has_advanced_within(&self, limit: Duration, now: Duration) -> bool {
        self.0
            .is_some_and(|last| last.is_step && now.saturating_sub(last.since) <= limit)
    }
}

/// A node's clocks and applied state at one moment, from which the timestamp of a new id follows.
#[derive(Clone, Copy, Debug)]
pub struct IdClocks {
    /// The node's wall clock.
    pub wall_clock: Timestamp,
    /// The node's monotonic clock.
    pub monotonic: Duration,
    /// The horizon that the node has applied.
    pub horizon: Horizon,
    /// When `horizon` last advanced.
    pub progress: TimeProgress,
    /// The settings that the node has applied.
    pub settings: Option<Settings>,
    /// How far the timestamp of an id may lie in the future.
    pub tolerance: Duration,
}

impl IdClocks {
    /// The timestamp of a new id: the wall clock, clamped to the range from cluster time to half the tolerance after it.
    ///
    /// Downtime leaves cluster time behind the wall clocks, from which [`Settings::accepted`] comes. So the range extends beyond that cutoff,
    /// or a new id would count as one that the lost cluster may have decided.
    pub fn timestamp(&self) -> Timestamp {
        let time = self.horizon.time;
        if time == Timestamp::default() {
            return self.wall_clock;
        }
        let latest = self.settings.map_or(time, |settings| settings.accepted.max(time));
        self.wall_clock.clamp(time, latest.after(self.tolerance / 2))
    }

    /// The answer to `Begin`: the [`timestamp`](Self::timestamp), or `None` if the leader has to answer.
    ///
    /// A node that is cut off keeps its last cluster time, so its ids would be closed after one window. It defers to the leader once both
    /// clocks show a lag of half a window. The wall clock alone may be wrong, and the monotonic clock alone misses the time before a restart.
    pub fn begin(&self, is_ready_leader: bool) -> Option<Timestamp> {
        let (timestamp, limit) = (self.timestamp(), self.window() / 2);
        let is_current = self.wall_clock.since(timestamp) <= limit
            || self.progress.has_advanced_within(limit, self.monotonic);
        (is_ready_leader || is_current).then_some(timestamp)
    }

    fn window(&self) -> Duration {
        // The watermark of a restored cluster lags by more than the window.
        let retained = self.horizon.time.since(self.horizon.watermark.timestamp());
        self.settings
            .map_or(retained, |settings| retained.min(settings.window))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TransactionId;
    use crate::table::{Level, Predecessors};

    const SECOND: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    /// A node that has just started with a cluster time of 100 s and a window of 20 s.
    fn started(wall_clock: u64) -> IdClocks {
        let mut progress = TimeProgress::default();
        progress.observe(at(100_000), Duration::ZERO);
        IdClocks {
            wall_clock: at(wall_clock),
            monotonic: Duration::ZERO,
            horizon: Horizon {
                time: at(100_000),
                watermark: TransactionId::first_at(at(80_000)),
            },
            progress,
            settings: None,
            tolerance: SECOND * 2,
        }
    }

    fn restored(window: Duration, accepted: u64) -> Settings {
        Settings {
            level: Level::RECOVERY,
            identity: "1".repeat(32).parse().unwrap(),
            predecessors: Predecessors::default().with("2".repeat(32).parse().unwrap()),
            window,
            since: at(50_000),
            accepted: at(accepted),
        }
    }

    #[test]
    fn a_new_ids_timestamp_is_clamped_to_plausible_times() {
        let time = |wall_clock| started(wall_clock).timestamp().unix_ms();
        assert_eq!([7, 100_500, 900_000].map(time), [100_000, 100_500, 101_000]);
        let mut without_time = started(7);
        without_time.horizon = Horizon::default();
        assert_eq!(without_time.begin(false), Some(at(7)));
    }

    #[test]
    fn only_the_leader_issues_ids_that_lag_by_half_a_window() {
        assert_eq!(started(7).begin(false), Some(at(100_000)));
        assert_eq!(started(111_000).begin(false), Some(at(101_000)));
        assert_eq!(started(111_001).begin(false), None);
        assert_eq!(started(111_001).begin(true), Some(at(101_000)));
        let begin = |wall_clock| {
            let mut clocks = started(wall_clock);
            clocks.settings = Some(restored(SECOND * 4, 99_000));
            clocks.begin(false)
        };
        assert_eq!([103_000, 103_001].map(begin), [Some(at(101_000)), None]);
    }

    #[test]
    fn a_follower_issues_ids_for_half_a_window_after_a_step_whatever_its_wall_clock_shows() {
        let mut clocks = started(900_000);
        clocks.horizon.time = at(100_002);
        let mut begin = |milliseconds| {
            clocks.monotonic = Duration::from_millis(milliseconds);
            clocks.progress.observe(clocks.horizon.time, clocks.monotonic);
            clocks.begin(false)
        };
        let answer = Some(at(101_002));
        assert_eq!([5_000, 15_001, 15_002].map(&mut begin), [answer, answer, None]);
    }

    #[test]
    fn the_age_of_cluster_time_counts_from_its_first_observation() {
        let mut progress = TimeProgress::default();
        let age = |(time, now)| progress.observe(at(time), SECOND * now).as_secs();
        let observations = [(0, 1), (0, 5), (7, 6), (7, 9), (8, 10), (8, 11)];
        assert_eq!(observations.map(age), [0, 0, 0, 3, 0, 1]);
    }

    #[test]
    fn a_new_id_postdates_the_acceptance_of_participants_although_cluster_time_lags() {
        let settings = restored(SECOND * 86_400, 800_000);
        let time = |wall_clock| {
            let mut clocks = started(wall_clock);
            clocks.settings = Some(settings);
            clocks.timestamp()
        };
        assert!(!settings.may_have_lost(TransactionId::first_at(time(800_500))));
        assert_eq!(
            [700_000, 800_500, 900_000].map(time),
            [700_000, 800_500, 801_000].map(at)
        );
    }
}
