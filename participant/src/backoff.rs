//! The backoff of calls to the resource manager, and jitter for all backoffs.

use std::time::Duration;

use parking_lot::Mutex;
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::participant::Backoff;

/// A backoff that doubles from `first` up to `longest`.
pub(crate) fn up_to(first: Duration, longest: Duration) -> Backoff {
    if mutants::is_on(Mutant::M27) {
        return Backoff::new(first, Duration::MAX);
    }
    Backoff::new(first, longest)
}

/// Deterministic random numbers (splitmix64) for jitter: the same seed gives the same delays.
pub(crate) struct Jitter {
    state: Mutex<u64>,
}

impl Jitter {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            state: Mutex::new(seed),
        }
    }

    /// A duration between half of `whole` and all of it, so that callers that fail together do not retry
    /// together.
    pub(crate) fn of(&self, whole: Duration) -> Duration {
        let half = whole / 2;
        // The 32 high bits as a fraction of one.
        let fraction = (self.next() >> 32) as f64 / f64::from(u32::MAX);
        half + half.mul_f64(fraction)
    }

    fn next(&self) -> u64 {
        let mut state = self.state.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_the_maximum_and_jitter_takes_at_most_half() {
        if std::env::var("UNANIMO_MUTANT").is_ok_and(|name| name == "M27") {
            mutants::plant(Mutant::M27);
        }
        let jitter = Jitter::new(7);
        let mut backoff = up_to(Duration::from_millis(10), Duration::from_millis(35));
        for whole in [10, 20, 35, 35] {
            let delay = jitter.of(backoff.next_delay());
            let (low, high) = (Duration::from_micros(whole * 500), Duration::from_millis(whole));
            assert!(low <= delay && delay <= high, "{delay:?} of {whole} ms");
        }
        backoff.reset();
        assert!(jitter.of(backoff.next_delay()) <= Duration::from_millis(10));
    }

    #[test]
    fn the_seed_determines_the_jitter() {
        let of = |seed| {
            let jitter = Jitter::new(seed);
            let backoff: Vec<_> = (0..8).map(|_| jitter.of(Duration::from_secs(1))).collect();
            backoff
        };
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }
}
