//! The rate limit for log lines that a lasting failure would repeat.
//!
//! While a database or a peer is down, every request fails for the same reason. A line for each would bury
//! the first one, which usually names the cause. So the code that logs such a failure keeps a [`LogLimiter`],
//! and asks it before each line. A kind of failure that another must not hide gets a limit of its own.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const DEFAULT_WINDOW: Duration = Duration::from_secs(10);
const DEFAULT_LINES: u32 = 10;

/// Admits a number of log lines in each window of time, and counts the others. A window begins with its first
/// line.
///
/// ```
/// use unanimo_trace::LogLimiter;
///
/// static FAILURES: LogLimiter = LogLimiter::new();
///
/// if let Some(omitted) = FAILURES.admit() {
///     eprintln!("cannot reach the database omitted={omitted}");
/// }
/// ```
#[derive(Debug)]
pub struct LogLimiter {
    lines_per_window: u32,
    window: Duration,
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    window_start: Option<Instant>,
    /// Lines that were admitted in this window.
    admitted: u32,
    /// Lines that were refused since the last admitted one.
    omitted: u64,
}

impl LogLimiter {
    /// Admits ten lines in ten seconds.
    #[must_use]
    pub const fn new() -> Self {
        Self::with_limit(DEFAULT_LINES, DEFAULT_WINDOW)
    }

    /// Admits the first line at once, and each further one after `interval`.
    #[must_use]
    pub const fn once_per(interval: Duration) -> Self {
        Self::with_limit(1, interval)
    }

    const fn with_limit(lines_per_window: u32, window: Duration) -> Self {
        Self {
            lines_per_window,
            window,
            counts: Mutex::new(Counts {
                window_start: None,
                admitted: 0,
                omitted: 0,
            }),
        }
    }

    /// Counts a failure. If the caller should log it, returns the number of failures omitted since the last
    /// line.
    pub fn admit(&self) -> Option<u64> {
        let now = Instant::now();
        let mut counts = self.counts.lock();
        if counts.window_start.is_none_or(|start| now - start >= self.window) {
            counts.window_start = Some(now);
            counts.admitted = 0;
        }
        if counts.admitted == self.lines_per_window {
            counts.omitted += 1;
            return None;
        }
        counts.admitted += 1;
        Some(std::mem::take(&mut counts.omitted))
    }
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_limited_failures_are_counted_in_the_next_warning() {
        let log = LogLimiter::default();
        let logged = (0..100).filter(|_| log.admit().is_some()).count();
        assert_eq!(logged, 10);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!((log.admit(), log.admit()), (Some(90), Some(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_line_is_admitted_in_each_interval() {
        let log = LogLimiter::once_per(Duration::from_secs(60));
        assert_eq!((log.admit(), log.admit()), (Some(0), None));
        tokio::time::advance(Duration::from_secs(59)).await;
        assert_eq!(log.admit(), None);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((log.admit(), log.admit()), (Some(2), None));
    }
}
