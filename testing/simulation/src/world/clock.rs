//! Faulty clocks of nodes (R8).

use unanimo_core::Timestamp;

use crate::schedule::Time;

/// Start of every run, in milliseconds since the Unix epoch.
pub(crate) const EPOCH_MS: u64 = 1_800_000_000_000;

/// A node's clocks: the wall clock jumps, and both drift.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock {
    offset_ms: i64,
    drift_ppm: i64,
}

impl Clock {
    pub(crate) const fn drifting(drift_ppm: i64) -> Self {
        Self {
            offset_ms: 0,
            drift_ppm,
        }
    }

    pub(crate) const fn jump(&mut self, by_ms: i64) {
        self.offset_ms += by_ms;
    }

    /// Corrects both clocks. The monotonic clock steps by its accumulated drift, which a real monotonic clock
    /// never does.
    pub(crate) fn correct(&mut self) {
        *self = Self::default();
    }

    const fn drifted_us(&self, now: Time) -> u64 {
        (now as i64 + now as i64 * self.drift_ppm / 1_000_000) as u64
    }

    /// The wall clock's time.
    pub(crate) fn wall(&self, now: Time) -> Timestamp {
        let shown = (EPOCH_MS + self.drifted_us(now) / 1000) as i64 + self.offset_ms;
        Timestamp::from_unix_ms(u64::try_from(shown).unwrap_or(0))
    }

    /// Monotonic time since the start of the run, in microseconds.
    pub(crate) const fn monotonic(&self, now: Time) -> Time {
        self.drifted_us(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_monotonic_clock_never_runs_backwards() {
        let clock = Clock::drifting(-5000);
        let readings = [999_999, 1_000_000, 2_000_000].map(|now| clock.monotonic(now));
        assert_eq!(readings, [995_000, 995_000, 1_990_000]);
    }
}
