//! Rate limiter for log lines.

use std::time::Duration;

use tokio::time::Instant;

/// Log interval for repeated errors.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LogLimiter {
    logged: Option<Instant>,
    times: u64,
}

impl LogLimiter {
    /// Counts an event. If a log line is due, returns the number of events since the previous line.
    pub(super) fn record(&mut self) -> Option<u64> {
        self.times += 1;
        if self.logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            return None;
        }
        self.logged = Some(Instant::now());
        Some(std::mem::take(&mut self.times))
    }
}
