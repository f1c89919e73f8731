//! The expiry policy for a connection's statement and type caches.
//!
//! Drivers do not notice that a migration has outdated these caches, and an operation may hide the resulting
//! error, for example in the text of a No. So any rollback clears them, with a rate limit.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between two clearings. Limits the cost of preparing statements again while many
/// operations are refused.
const MIN_INTERVAL: Duration = Duration::from_secs(5);

/// How long a type mismatch is remembered. A later migration may cause the same message.
const MISMATCH_TTL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct CacheExpiry {
    cleared_at: Option<Instant>,
    last_mismatch: Option<(String, Instant)>,
}

impl CacheExpiry {
    /// Records the server's message about a type mismatch. True if it is new, which lifts the rate limit. A
    /// repeated mismatch has persisted after the caches were cleared, so they are not its cause.
    pub(crate) fn note_mismatch(&mut self, message: &str) -> bool {
        let last = self.last_mismatch.replace((message.to_owned(), Instant::now()));
        let is_new = last.is_none_or(|(last, at)| last != message || at.elapsed() >= MISMATCH_TTL);
        if is_new {
            self.cleared_at = None;
        }
        is_new
    }

    /// Records a rollback. True if the caller has to clear the caches.
    pub(crate) fn note_rollback(&mut self) -> bool {
        let is_due = self.cleared_at.is_none_or(|at| at.elapsed() >= MIN_INTERVAL);
        if is_due {
            self.cleared_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frequent_rollbacks_clear_the_caches_every_five_seconds() {
        let (mut expiry, mut cleared_at) = (CacheExpiry::default(), Vec::new());
        for second in 0..12 {
            cleared_at.extend(expiry.note_rollback().then_some(second));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(cleared_at, [0, 5, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_mismatch_lifts_the_rate_limit() {
        let mut expiry = CacheExpiry::default();
        for (pause, message, is_new) in [(0, "a", true), (1, "a", false), (1, "b", true), (60, "b", true)] {
            tokio::time::advance(Duration::from_secs(pause)).await;
            assert_eq!(
                (expiry.note_mismatch(message), expiry.note_rollback()),
                (is_new, is_new)
            );
        }
    }
}
