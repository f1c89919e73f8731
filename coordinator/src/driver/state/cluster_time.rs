//! This node's view of cluster time (R8).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::Timestamp;
use unanimo_core::coordinator::{ClusterClock, WallClocks};
use unanimo_core::table::{Horizon, Settings};
use unanimo_transport::Clock;

use crate::config::RetentionConfig;

/// This node's wall clock and [`ClusterClock`], with the monotonic clock and the retention configuration that
/// go with them.
pub(in crate::driver) struct ClusterTime {
    retention: RetentionConfig,
    wall_clock: Arc<dyn Clock>,
    started: Instant,
    clock: Mutex<ClusterClock>,
}

impl ClusterTime {
    pub(in crate::driver) fn new(retention: RetentionConfig, wall_clock: Arc<dyn Clock>) -> Self {
        Self {
            retention,
            wall_clock,
            started: Instant::now(),
            clock: Mutex::default(),
        }
    }

    /// The time by this node's wall clock.
    pub(in crate::driver) fn wall_clock(&self) -> Timestamp {
        self.wall_clock.now()
    }

    /// The retention window of this node's configuration.
    pub(in crate::driver) fn configured_window(&self) -> Duration {
        self.retention.window()
    }

    /// How far the timestamp of a transaction id may lie in the future.
    pub(in crate::driver) fn tolerance(&self) -> Duration {
        Duration::from_millis(self.retention.future_tolerance_ms)
    }

    pub(in crate::driver) fn become_leader(&self, term: u64) {
        self.clock().become_leader(term, self.started.elapsed());
    }

    /// Updates the time from a majority's clocks. Computes no new horizon.
    pub(in crate::driver) fn read(&self, clocks: &WallClocks) {
        self.clock().read(clocks, self.started.elapsed());
    }

    /// The next horizon to propose, under the settings and the retention window in force; none without the
    /// clocks of a majority.
    pub(in crate::driver) fn next_horizon(
        &self,
        clocks: &WallClocks,
        known: Horizon,
        in_force: (Option<Settings>, Duration),
    ) -> Option<Horizon> {
        self.clock()
            .next_horizon(clocks, known, in_force, self.started.elapsed())
    }

    /// The time by a majority's clocks; none before this node has read them.
    pub(in crate::driver) fn majority_time(&self) -> Option<Timestamp> {
        self.clock().majority_time(self.started.elapsed())
    }

    fn clock(&self) -> MutexGuard<'_, ClusterClock> {
        self.clock.lock()
    }
}
