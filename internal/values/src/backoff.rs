//! Exponential backoff: by time for retries, and by attempts for batching.

use std::time::Duration;

/// Exponential backoff without jitter: the delay doubles from `first` up to `longest`.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// A backoff that begins with `first`.
    pub fn new(first: Duration, longest: Duration) -> Self {
        let first = first.min(longest);
        Self {
            first,
            longest,
            next: first,
        }
    }

    /// The delay before the next retry.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.longest);
        delay
    }

    /// Resets the backoff if the caller was idle for longer than the maximum delay. A retry would have been
    /// due by then, so the failed work must have completed in another way. Returns whether the backoff was
    /// reset.
    pub fn reset_if_idle(&mut self, idle: Duration) -> bool {
        let was_idle = idle > self.longest;
        if was_idle {
            self.reset();
        }
        was_idle
    }

    /// Resets the backoff to its initial delay, after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

/// The number of attempts to skip after a failure. Each failure moves one step up, and each success one step
/// down.
const STEPS: [u32; 6] = [0, 16, 64, 256, 1024, 4096];

/// Decides whether to attempt batching.
///
/// Batching fails on contended rows: a batch waits for transactions that its own members block, or finds its
/// rows locked. The backoff counts attempts instead of time, so the share of attempts that fail is bounded at
/// any rate.
#[derive(Debug, Default)]
pub struct BatchBackoff {
    /// The index in [`STEPS`] for the next failure.
    step: usize,
    to_skip: u32,
}

impl BatchBackoff {
    /// Counts an attempt, and returns whether it may proceed.
    pub fn admit(&mut self) -> bool {
        let is_admitted = self.to_skip == 0;
        self.to_skip = self.to_skip.saturating_sub(1);
        is_admitted
    }

    /// Shortens the next backoff.
    pub fn record_success(&mut self) {
        self.step = self.step.saturating_sub(1);
    }

    /// Begins a backoff, and lengthens the next one.
    pub fn record_failure(&mut self) {
        self.to_skip = STEPS[self.step];
        self.step = (self.step + 1).min(STEPS.len() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_lengthen_the_backoff_and_successes_shorten_it() {
        let mut backoff = BatchBackoff::default();
        for (successes, skipped) in [
            (0, 0),
            (1, 0),
            (0, 16),
            (0, 64),
            (0, 256),
            (0, 1024),
            (0, 4096),
            (0, 4096),
            (3, 64),
            (9, 0),
        ] {
            (0..successes).for_each(|_| backoff.record_success());
            backoff.record_failure();
            assert_eq!((0..10_000).position(|_| backoff.admit()), Some(skipped));
        }
    }
}
