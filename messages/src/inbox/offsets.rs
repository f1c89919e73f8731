//! A consumer's offsets in a partitioned log, such as a topic of Kafka, stored in the transactions of the
//! effects.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_sql::{BoxError, Database, DatabasePool, READ_COMMITTED, Value};

use super::mark::bounded;
use super::offset_table::{OffsetKey, OffsetTable, TableFuture};
use crate::message::Offset;
use crate::outage::Outage;

/// The offsets of a consumer in its database, for a subscriber. See
/// [`Inbox::offsets`](super::Inbox::offsets).
///
/// A `log` is any text that identifies one partition.
pub struct OffsetStore {
    consumer: Arc<str>,
    table: Box<dyn OffsetTable>,
    checkpoints: Outage,
    compactions: Outage,
    cursors: Mutex<CompactionCursors>,
}

impl OffsetStore {
    pub(super) fn new(consumer: Arc<str>, database: impl Database) -> Self {
        Self {
            table: Box::new(DatabasePool::new(database, 1, READ_COMMITTED)),
            checkpoints: Outage::new(
                &consumer,
                "cannot store a checkpoint of the offsets (consumer_tables); after a restart more messages are redelivered",
            ),
            compactions: Outage::new(
                &consumer,
                "cannot delete old offsets; retrying with the next checkpoint",
            ),
            cursors: Mutex::new(CompactionCursors::new()),
            consumer,
        }
    }

    /// The position of the message at `offset`. `from` is the offset after the previous message, so
    /// `from..offset` contains no message.
    pub fn offset(&self, log: &str, from: i64, offset: i64) -> Offset {
        Offset {
            consumer: self.consumer.to_string(),
            log: bounded(log.to_owned()),
            from,
            next: offset.saturating_add(1),
        }
    }

    /// Whether a partition has stored offsets.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn has(&self, log: &str) -> Result<bool, BoxError> {
        Ok(self.read_checkpoint(log).await?.is_some())
    }

    /// A partition's checkpoint. Unlike [`resume_at`](Self::resume_at) it writes nothing, so any member may
    /// call it.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn read_checkpoint(&self, log: &str) -> Result<Option<i64>, BoxError> {
        let log = bounded(log.to_owned());
        with_retry(|| self.table.read_checkpoint(self.key(&log))).await
    }

    /// The offset of the first message whose effects may be missing in the database. None if the partition
    /// has no checkpoint. Only the partition's current reader may call this, because the result becomes the
    /// checkpoint.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn resume_at(&self, log: &str) -> Result<Option<i64>, BoxError> {
        let log = bounded(log.to_owned());
        with_retry(|| self.table.resume(self.key(&log))).await
    }

    /// Stores a checkpoint: all messages before `next` are acknowledged. On failure, logs the error and
    /// returns false.
    pub async fn checkpoint(&self, log: &str, next: i64) -> bool {
        let log = bounded(log.to_owned());
        let written = self.table.checkpoint(self.key(&log), next).await;
        let is_written = self.checkpoints.note(written).is_some();
        if is_written {
            let after = self.cursors().get(&log);
            let compacted = self.table.compact(self.key(&log), after, next).await;
            if let Some(compacted) = self.compactions.note(compacted) {
                self.cursors().set(log, compacted);
            }
        }
        is_written
    }

    /// Replaces all offsets of a partition with a checkpoint at `next`, which may be lower than the current
    /// checkpoint.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn reset(&self, log: &str, next: i64) -> Result<(), BoxError> {
        let log = bounded(log.to_owned());
        self.cursors().set(log.clone(), 0);
        self.table.reset(self.key(&log), next).await
    }

    fn cursors(&self) -> MutexGuard<'_, CompactionCursors> {
        self.cursors.lock()
    }

    fn key<'a>(&'a self, log: &'a str) -> OffsetKey<'a> {
        [Value::Text(&self.consumer), Value::Text(log)]
    }
}

impl fmt::Debug for OffsetStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OffsetStore").field(&self.consumer).finish()
    }
}

/// Retries once, on a new connection, in case the server has closed the idle one.
async fn with_retry<'a, T>(call: impl Fn() -> TableFuture<'a, T>) -> Result<T, BoxError> {
    match call().await {
        Err(_) => call().await,
        done => done,
    }
}

/// Interval between compactions from offset 0. They delete rows that were committed behind a cursor, for
/// example by a branch in doubt.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(60);

/// For each partition, the offset at which the next compaction starts.
///
/// While an old snapshot exists, such as that of a dump, the database keeps deleted rows. A compaction from
/// offset 0 would visit them all.
struct CompactionCursors {
    by_log: HashMap<String, i64>,
    cleared: Instant,
}

impl CompactionCursors {
    fn new() -> Self {
        Self {
            by_log: HashMap::new(),
            cleared: Instant::now(),
        }
    }

    /// The offset up to which the partition is compacted.
    fn get(&mut self, log: &str) -> i64 {
        if self.cleared.elapsed() >= FULL_PASS_INTERVAL {
            *self = Self::new();
        }
        self.by_log.get(log).copied().unwrap_or(0)
    }

    fn set(&mut self, log: String, compacted: i64) {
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
