//! Rate-limits the log lines about failed calls: while a database is down, each request fails.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of warnings in each window.
const WARNINGS: u32 = 10;

/// Rate limiter for warnings about failures.
#[derive(Debug, Default)]
pub struct FailureLog(Mutex<WarningWindow>);

#[derive(Debug, Default)]
struct WarningWindow {
    window_start: Option<Instant>,
    warnings: u32,
    omitted: u64,
}

impl FailureLog {
    /// Like `default`, for a static.
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(WarningWindow {
            window_start: None,
            warnings: 0,
            omitted: 0,
        }))
    }

    /// Counts a failure. If the caller should log it, returns the number of failures omitted since the last
    /// warning.
    pub fn admit(&self) -> Option<u64> {
        let now = Instant::now();
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.window_start.is_none_or(|start| now - start >= WINDOW) {
            state.window_start = Some(now);
            state.warnings = 0;
        }
        if state.warnings == WARNINGS {
            state.omitted += 1;
            return None;
        }
        state.warnings += 1;
        Some(std::mem::take(&mut state.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_limited_failures_are_counted_in_the_next_warning() {
        let log = FailureLog::default();
        let logged = (0..100).filter(|_| log.admit().is_some()).count();
        assert_eq!(logged, 10);
        tokio::time::advance(WINDOW).await;
        assert_eq!((log.admit(), log.admit()), (Some(90), Some(0)));
    }
}
