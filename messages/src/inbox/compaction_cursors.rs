//! Compaction cursors: for each partition, the offset at which the next compaction starts.
//!
//! While an old snapshot exists, such as that of a dump, the database keeps deleted rows. A compaction from
//! offset 0 would visit them all.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// Interval between compactions from offset 0. They delete rows that were committed behind a cursor, for
/// example by a branch in doubt.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct CompactionCursors {
    by_log: HashMap<String, i64>,
    cleared: Instant,
}

impl CompactionCursors {
    pub(super) fn new() -> Self {
        Self {
            by_log: HashMap::new(),
            cleared: Instant::now(),
        }
    }

    /// The offset up to which the partition is compacted.
    pub(super) fn get(&mut self, log: &str) -> i64 {
        if self.cleared.elapsed() >= FULL_PASS_INTERVAL {
            *self = Self::new();
        }
        self.by_log.get(log).copied().unwrap_or(0)
    }

    pub(super) fn set(&mut self, log: String, compacted: i64) {
        self.by_log.insert(log, compacted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cursor_belongs_to_one_partition_and_lasts_until_the_next_full_pass() {
        let mut cursors = CompactionCursors::new();
        for compacted in [7, 9] {
            cursors.set("orders/0".to_owned(), compacted);
            assert_eq!(
                ["orders/0", "orders/1"].map(|log| cursors.get(log)),
                [compacted, 0]
            );
            tokio::time::advance(FULL_PASS_INTERVAL).await;
            assert_eq!(cursors.get("orders/0"), 0);
        }
    }
}
