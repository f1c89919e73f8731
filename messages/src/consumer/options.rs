//! Options of a consumer, and its backoff.

use std::time::Duration;

/// Limits, retries and timeouts of a [`Consumer`](crate::Consumer).
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// Maximum concurrent handlers, each for a different key. 16 by default.
    pub parallel: usize,
    /// Maximum messages in memory, including those that wait behind another one of their key. 256 by default.
    /// If all of them wait behind one failing message, the consumer receives nothing for any key
    /// (head-of-line blocking) until that message becomes a dead letter: after nine seconds, or after
    /// `handler_timeout` if the handler hangs.
    pub in_flight: usize,
    /// The total number of attempts before a message waits for an operator: 10 by default, which take half an
    /// hour. At most five are made in memory. Then the message becomes a dead letter, and the remaining
    /// attempts read it from the database.
    pub attempts: u32,
    /// Initial backoff after a failed attempt: 100 ms by default. It quadruples with each further failure, up
    /// to ten minutes.
    pub pause: Duration,
    /// Timeout of a handler: a minute by default. After it the handler is dropped, the attempt counts as
    /// failed, and the message becomes a dead letter. A handler whose SQL transaction idles for more than
    /// five minutes also needs a longer idle timeout at the server.
    pub handler_timeout: Duration,
    /// Grace period for running handlers when the consumer stops: ten seconds by default. Then they are
    /// dropped, and their messages are redelivered.
    pub stop_timeout: Duration,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            parallel: 16,
            in_flight: 256,
            attempts: 10,
            pause: Duration::from_millis(100),
            handler_timeout: Duration::from_secs(60),
            stop_timeout: Duration::from_secs(10),
        }
    }
}

impl ConsumerOptions {
    /// The backoff after this many failed attempts.
    pub(super) fn backoff_after(&self, attempts: u32) -> Duration {
        const MAX_BACKOFF: Duration = Duration::from_secs(600);
        let factor = 4_u32.saturating_pow(attempts.saturating_sub(1));
        self.pause.saturating_mul(factor).min(MAX_BACKOFF)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_attempts_take_half_an_hour() {
        let options = ConsumerOptions::default();
        let pauses = (1..options.attempts).map(|attempts| options.backoff_after(attempts));
        let minutes = pauses.sum::<Duration>().as_secs() / 60;
        assert!((25..35).contains(&minutes), "{minutes}");
        assert_eq!(options.backoff_after(u32::MAX), Duration::from_secs(600));
    }
}
