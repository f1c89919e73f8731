//! Timestamps of the transaction ids that a node issues. They follow cluster time (R7, R8).
//!
//! A lagging node may still issue closed ids if its wall clock is slow, its host was suspended, or its
//! leader's commit index is stale. Transactions with such ids are refused with `EXPIRED`.

use std::time::Duration;

use crate::Timestamp;
use crate::table::{Horizon, Settings};

/// Measures how far a node's table is behind the leader's, by the node's monotonic clock. `now` is the time
/// since a fixed start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicationLag {
    /// The latest time at which the node learned a commit index that it has since applied.
    current_at: Option<Duration>,
    /// A commit index of the leader that the node has yet to apply, and when it arrived.
    target: Option<(u64, Duration)>,
}

impl ReplicationLag {
    /// Records the commit index in a message of the leader. The oldest unapplied index stays the target,
    /// because under load the node never reaches the latest one.
    pub fn receive(&mut self, leader_commit: u64, applied: u64, now: Duration) {
        self.apply(applied);
        // An index that is already applied proves nothing: a leader without a quorum repeats its last index,
        // whereas a leader with a quorum commits each step of cluster time.
        if leader_commit > applied {
            self.target.get_or_insert((leader_commit, now));
        }
    }

    /// Records that the node has applied its own proposal. The lag counts from `proposed_at`, because the
    /// node may have been deposed since.
    pub fn note_own_commit(&mut self, proposed_at: Duration) {
        self.current_at = self.current_at.max(Some(proposed_at));
    }

    /// The lag; none if the node has not caught up since its start.
    pub fn measure(mut self, applied: u64, now: Duration) -> Option<Duration> {
        self.apply(applied);
        self.current_at.map(|at| now.saturating_sub(at))
    }

    fn apply(&mut self, applied: u64) {
        if let Some((_, at)) = self.target.take_if(|(index, _)| *index <= applied) {
            self.current_at = self.current_at.max(Some(at));
        }
    }
}

/// A snapshot of a node's clocks and applied state, which determines the timestamp of a new id.
#[derive(Clone, Copy, Debug)]
pub struct IdClocks {
    /// The node's wall clock.
    pub wall_clock: Timestamp,
    /// The horizon that the node has applied.
    pub horizon: Horizon,
    /// The node's [`ReplicationLag`].
    pub lag: Option<Duration>,
    /// The settings that the node has applied.
    pub settings: Option<Settings>,
    /// How far the timestamp of an id may lie in the future.
    pub tolerance: Duration,
}

impl IdClocks {
    /// The timestamp of a new id: the wall clock, clamped to the range from cluster time to half the
    /// tolerance after it.
    ///
    /// The cutoff [`Settings::accepted`] comes from the wall clocks, and after downtime cluster time lags
    /// behind them. So the range also extends beyond that cutoff. Otherwise the cluster would treat a new id
    /// as one that the lost cluster may have decided.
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
    /// A node that is partitioned or catching up has a stale cluster time, so its ids may be closed. It
    /// defers to the leader if its replication lag is unknown or exceeds half a window. The exception is an
    /// id that is recent by the node's wall clock, as after a restart of the whole cluster.
    pub fn begin(&self, is_ready_leader: bool) -> Option<Timestamp> {
        let (timestamp, limit) = (self.timestamp(), self.window() / 2);
        let is_current =
            self.lag.is_some_and(|lag| lag <= limit) || self.wall_clock.since(timestamp) <= limit;
        (is_ready_leader || is_current).then_some(timestamp)
    }

    fn window(&self) -> Duration {
        // Capped at the cluster's window, because the watermark of a restored cluster lags by more than that.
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
        IdClocks {
            wall_clock: at(wall_clock),
            horizon: Horizon {
                time: at(100_000),
                watermark: TransactionId::first_at(at(80_000)),
            },
            lag: None,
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
    fn a_follower_of_unknown_lag_issues_only_ids_of_the_last_half_window() {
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
    fn a_current_follower_issues_ids_whatever_its_wall_clock_shows() {
        let begin = |lag_ms| {
            let mut clocks = started(900_000);
            clocks.lag = Some(Duration::from_millis(lag_ms));
            clocks.begin(false)
        };
        assert_eq!([10_000, 10_001].map(begin), [Some(at(101_000)), None]);
    }

    #[test]
    fn the_lag_counts_from_the_last_commit_index_that_was_applied() {
        let mut lag = ReplicationLag::default();
        // The node catches up while the leader continues to commit.
        lag.receive(5000, 10, SECOND);
        lag.receive(5100, 1010, SECOND * 2);
        assert_eq!(lag.measure(4999, SECOND * 3), None);
        assert_eq!(lag.measure(5000, SECOND * 3), Some(SECOND * 2));
        lag.receive(5200, 5000, SECOND * 4);
        assert_eq!(lag.measure(5199, SECOND * 9), Some(SECOND * 8));
        assert_eq!(lag.measure(5200, SECOND * 9), Some(SECOND * 5));
        // The leader has lost its quorum.
        lag.receive(5200, 5200, SECOND * 9);
        assert_eq!(lag.measure(5200, SECOND * 9), Some(SECOND * 5));
        lag.note_own_commit(SECOND * 10);
        // An earlier proposal is applied late.
        lag.note_own_commit(SECOND);
        assert_eq!(lag.measure(5300, SECOND * 11), Some(SECOND));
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
