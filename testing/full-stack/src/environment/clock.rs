//! Wall clocks of simulated hosts.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use unanimo_core::Timestamp;
use unanimo_transport::Clock;

/// Start of every run: the first of January 2026.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_767_225_600);

/// The wall clock of one host. A clone is the same clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostClock {
    ahead_ms: Arc<AtomicI64>,
    /// The clock's last reading, returned to code that runs outside a simulated host.
    last_ms: Arc<AtomicU64>,
}

impl HostClock {
    /// Shifts the clock.
    pub(crate) fn jump(&self, by_ms: i64) {
        self.ahead_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    pub(crate) fn clear_offset(&self) {
        self.ahead_ms.store(0, Ordering::Relaxed);
    }
}

impl Clock for HostClock {
    fn now(&self) -> Timestamp {
        let Some(elapsed) = turmoil::sim_elapsed() else {
            return Timestamp::from_unix_ms(self.last_ms.load(Ordering::Relaxed));
        };
        let true_time = (EPOCH + elapsed).as_millis() as u64;
        let shown = true_time.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed));
        self.last_ms.store(shown, Ordering::Relaxed);
        Timestamp::from_unix_ms(shown)
    }
}
