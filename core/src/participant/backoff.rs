//! Exponential backoff.

use std::time::Duration;

use crate::mutants::{self, Mutant};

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
        let longest = if mutants::is_on(Mutant::M27) {
            Duration::MAX
        } else {
            longest
        };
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
