//! Rate limit for failed commands in the audit trail. Failures above the limit are only counted.

use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const FAILURES_PER_MINUTE: u32 = 10;

/// Limits how many failed operator commands a node records, because an unauthorized caller could otherwise
/// flood the log and the audit trail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailureQuota {
    /// The beginning of the current minute.
    since: Duration,
    recorded: u32,
    omitted: u64,
}

impl FailureQuota {
    /// Takes one failure from the quota at this monotonic time. Returns the number of failures omitted since
    /// the last recorded one, or None if the quota is used up.
    pub fn take(&mut self, now: Duration) -> Option<u64> {
        if now.saturating_sub(self.since) >= MINUTE {
            self.since = now;
            self.recorded = 0;
        }
        if self.recorded == FAILURES_PER_MINUTE {
            self.omitted += 1;
            return None;
        }
        self.recorded += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_above_ten_a_minute_are_only_counted() {
        let mut quota = FailureQuota::default();
        let mut take = |second| quota.take(Duration::from_secs(second));
        for second in 100..110 {
            assert_eq!(take(second), Some(0), "{second}");
        }
        for second in 110..160 {
            assert_eq!(take(second), None, "{second}");
        }
        assert_eq!(take(160), Some(50));
        assert_eq!(take(161), Some(0));
    }
}
