//! The clocks of simulated hosts. The wall clock jumps and drifts. The monotonic clock, which also drives the
//! host's timers, drifts.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, advance, sleep};
use unanimo_core::Timestamp;
use unanimo_transport::Clock;

use crate::notes::Notes;

/// Start of every run: the first of January 2026.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The largest drift of a clock, in parts per million. Far more than real clocks have, so that it adds up
/// within a run.
pub(crate) const MAX_DRIFT_PPM: u32 = 10_000;

/// The least time that a monotonic clock gains at once, and the interval at which it does.
const STEP: Duration = Duration::from_millis(2);
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// How far the hosts' views of simulated time may differ, because they run their ticks in turn.
const SLACK: Duration = Duration::from_millis(10);

/// The longest time that any clock may count while this much simulated time passes.
pub(crate) fn fastest(passed: Duration) -> Duration {
    passed + passed * MAX_DRIFT_PPM / 1_000_000 + SLACK
}

/// The wall clock of one host. A clone is the same clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostClock {
    drift_ppm: i64,
    ahead_ms: Arc<AtomicI64>,
    /// The clock's last reading, returned to code that runs outside a simulated host.
    last_ms: Arc<AtomicU64>,
}

impl HostClock {
    pub(crate) fn drifting(drift_ppm: i64) -> Self {
        Self {
            drift_ppm,
            ..Self::default()
        }
    }

    /// Makes the clock wrong by this much, besides its drift.
    pub(crate) fn set_offset(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Lets the monotonic clock of the current host drift with this wall clock, until its process ends.
    ///
    /// tokio's clock can be advanced but not held back. So it follows only a wall clock that is fast, and the
    /// other hosts are slow in comparison.
    pub(crate) fn drift_monotonic(&self, tick: Duration, notes: Notes) {
        let Ok(drift_ppm @ 1..) = u32::try_from(self.drift_ppm) else {
            return;
        };
        let (began, began_at) = (Instant::now(), notes.now());
        tokio::spawn(async move {
            loop {
                sleep(STEP_INTERVAL).await;
                let passed = notes.now() - began_at;
                if began.elapsed() + STEP <= passed + passed * drift_ppm / 1_000_000 {
                    // A tick ends when this clock has passed it, so only the excess is gained.
                    advance(tick + STEP).await;
                } else if began.elapsed() > passed + SLACK {
                    notes.count("clock_drifted");
                }
            }
        });
    }
}

impl Clock for HostClock {
    fn now(&self) -> Timestamp {
        let Some(elapsed) = turmoil::sim_elapsed() else {
            return Timestamp::from_unix_ms(self.last_ms.load(Ordering::Relaxed));
        };
        let true_time = (EPOCH + elapsed).as_millis() as u64;
        let drift_ms = elapsed.as_millis() as i64 * self.drift_ppm / 1_000_000;
        let shown = true_time.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed) + drift_ms);
        self.last_ms.store(shown, Ordering::Relaxed);
        Timestamp::from_unix_ms(shown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_of_a_host_drift_within_the_bound() {
        let (mut sim, notes) = (turmoil::Builder::new().build(), Notes::new(false));
        let inner = notes.clone();
        sim.client("h", async move {
            let clock = HostClock::drifting(MAX_DRIFT_PPM.into());
            clock.drift_monotonic(Duration::from_millis(1), inner.clone());
            sleep(Duration::from_secs(5)).await;
            let wall = clock
                .now()
                .since(Timestamp::from_unix_ms(EPOCH.as_millis() as u64));
            assert!(
                (4_945..4_960).contains(&inner.now().as_millis()),
                "{:?}",
                inner.now()
            );
            assert!(fastest(inner.now()) >= Duration::from_secs(5));
            assert!((4_995..5_010).contains(&wall.as_millis()), "{wall:?}");
            Ok(())
        });
        while !sim.step().unwrap() {
            notes.set_now(sim.elapsed());
        }
    }
}
