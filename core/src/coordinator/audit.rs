//! How a node writes to the audit trail. Its timestamps keep the trail in order although the clocks of
//! leaders differ. Anybody can cause a refusal, so failed commands have a rate limit, above which they are
//! only counted.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::Timestamp;
use crate::table::{AUDIT_TRAIL_LENGTH, AuditId};

/// Entries stay in order as long as the clocks of two leaders differ by less than this.
const SKEW: Duration = Duration::from_secs(60);

/// Assigns timestamps to the entries of the audit trail at the leader. They are informational; no rule
/// depends on them. Cluster time is unsuitable, because it lags for a long time after an outage.
#[derive(Clone, Debug, Default)]
pub struct AuditClock {
    /// The latest entries that got a timestamp. Some may not be recorded yet.
    recent: VecDeque<AuditId>,
}

impl AuditClock {
    /// The timestamp of an entry: `now`, or just after the latest earlier entry if that is later. Entries
    /// that are `SKEW` or more ahead of `now` are ignored. A retry gets the same timestamp, so the trail
    /// deduplicates it. `recorded` has the ids of the trail's entries.
    pub fn assign_timestamp(
        &mut self,
        entry: AuditId,
        now: Timestamp,
        recorded: &BTreeSet<AuditId>,
    ) -> Timestamp {
        let known = || recorded.iter().chain(&self.recent);
        let is_same = |known: &&AuditId| (known.outcome, known.number) == (entry.outcome, entry.number);
        if let Some(earlier) = known().find(is_same) {
            return earlier.time;
        }
        let next = known().map(|known| known.time.after(Duration::from_millis(1)));
        // Ignores timestamps from a clock that was far ahead, so that they do not shift all later entries.
        let next = next.filter(|next| *next <= now.after(SKEW)).max();
        let time = next.map_or(now, |next| next.max(now));
        if self.recent.len() == AUDIT_TRAIL_LENGTH {
            self.recent.pop_front();
        }
        self.recent.push_back(AuditId { time, ..entry });
        time
    }
}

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
    use crate::table::CommandOutcome;

    fn id(time: u64, number: u64) -> AuditId {
        AuditId {
            outcome: CommandOutcome::Done,
            time: Timestamp::from_unix_ms(time),
            number,
        }
    }

    #[test]
    fn timestamps_are_idempotent_and_ordered() {
        let (recorded, mut clock) = (
            BTreeSet::from([id(100_500, 1), id(900_000, 2)]),
            AuditClock::default(),
        );
        for (number, now, time) in [
            // Of the recorded entries, 1 is slightly ahead of `now` and shifts new timestamps; 2 is far ahead
            // and is ignored.
            (3, 100_000, 100_501),
            (4, 100_000, 100_502),
            (5, 200_000, 200_000),
            // These entries already have a timestamp, the last one from another leader.
            (3, 300_000, 100_501),
            (1, 300_000, 100_500),
        ] {
            // The clock ignores the time in the given id.
            let dated = clock.assign_timestamp(id(7, number), Timestamp::from_unix_ms(now), &recorded);
            assert_eq!(dated.unix_ms(), time, "{number}");
        }
    }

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
