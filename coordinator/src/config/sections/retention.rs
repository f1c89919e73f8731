//! The section `[retention]` of the configuration file, and the check that `unanimo set-retention` shares
//! with it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::findings::Findings;

/// How long decisions are remembered (R7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetentionConfig {
    /// How long a decision and its idempotency key are remembered. Must exceed the time in which clients
    /// retry a request. A new cluster uses the longest window in its nodes' configuration files; later only
    /// `unanimo set-retention` changes it.
    pub window_seconds: u64,
    /// How far the timestamp in a transaction id may be ahead of cluster time. The record of such a
    /// transaction is kept for that much longer.
    pub future_tolerance_ms: u64,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        // A day, because a manual retry may come the next morning; ten minutes, because clocks without
        // synchronization drift by minutes.
        Self {
            window_seconds: 86_400,
            future_tolerance_ms: 600_000,
        }
    }
}

impl RetentionConfig {
    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs(self.window_seconds)
    }

    pub(in crate::config) fn check(&self, findings: &mut Findings) {
        findings.check("retention.window_seconds", check_window(self.window_seconds));
        if !(1..=86_400_000).contains(&self.future_tolerance_ms) {
            let problem = format!(
                "{} is not allowed; use 1 to 86400000, a day",
                self.future_tolerance_ms
            );
            findings.add("retention.future_tolerance_ms", problem);
        }
    }
}

/// Refuses a retention window that is out of range.
pub(crate) fn check_window(seconds: u64) -> Result<(), String> {
    // Ten years.
    const MAX_SECONDS: u64 = 10 * 366 * 86_400;
    if (1..=MAX_SECONDS).contains(&seconds) {
        return Ok(());
    }
    Err(format!("{seconds} is not allowed; use 1 to {MAX_SECONDS}"))
}
