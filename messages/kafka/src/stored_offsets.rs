//! Offsets in the service's database, which have precedence over those of the consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use krafka::admin::{AdminClient, ListOffsetsOptions, OffsetSpec, TopicPartition};
use krafka::consumer::Consumer;
use unanimo_messages::broker::{Failure, error_chain};
use unanimo_messages::{BoxError, Offset, OffsetStore};

use crate::failure::{no_topic, topic_failure};
use crate::progress::Position;

/// The stored offsets of one member's partitions.
pub(crate) struct StoredOffsets {
    store: Arc<OffsetStore>,
    topic: String,
    partitions: Mutex<Partitions>,
}

#[derive(Default)]
struct Partitions {
    /// Assigned partitions whose stored offset has not been read yet.
    unread: BTreeSet<i32>,
    resumed: BTreeMap<i32, ResumedPartition>,
}

struct ResumedPartition {
    /// The partition's name in the store.
    log: String,
    /// The offset after the last polled record, or the target of a seek since then.
    next: i64,
}

impl StoredOffsets {
    pub(crate) fn new(store: Arc<OffsetStore>, topic: &str) -> Self {
        Self {
            store,
            topic: topic.to_owned(),
            partitions: Mutex::default(),
        }
    }

    /// Records that these partitions have to seek to their stored offsets before they deliver a message.
    pub(crate) fn assign(&self, assigned: impl Iterator<Item = i32>) {
        let mut partitions = self.partitions();
        for partition in assigned {
            partitions.resumed.remove(&partition);
            partitions.unread.insert(partition);
        }
    }

    pub(crate) fn revoke(&self, revoked: impl Iterator<Item = i32>) {
        let mut partitions = self.partitions();
        for partition in revoked {
            partitions.resumed.remove(&partition);
            partitions.unread.remove(&partition);
        }
    }

    /// The partitions that wait for [`resume`](Self::resume).
    pub(crate) fn unread(&self) -> Vec<i32> {
        self.partitions().unread.iter().copied().collect()
    }

    /// Whether any of these partitions has a stored offset.
    pub(crate) async fn has_any(&self, consumer: &Consumer, partitions: &[i32]) -> Result<bool, Failure> {
        let log_prefix = self.log_prefix(consumer).await?;
        for partition in partitions {
            let stored = self.store.has(&format!("{log_prefix}{partition}")).await;
            if stored.map_err(unavailable)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Seeks to the stored offset of a partition. If there is none, stores `position`, which is the group's offset. An offset out of range
    /// is replaced by the earliest one. Returns the new position.
    pub(crate) async fn resume(
        &self,
        consumer: &Consumer,
        admin: &AdminClient,
        partition: i32,
        position: i64,
    ) -> Result<i64, Failure> {
        let topic = &self.topic;
        let log = format!("{}{partition}", self.log_prefix(consumer).await?);
        let stored = self.store.resume_at(&log).await.map_err(unavailable)?;
        let watermarks = consumer.fetch_watermarks(topic, partition).await;
        let (first, last_stable) = watermarks.map_err(|error| topic_failure(&error, topic))?;
        let mut next = stored.unwrap_or(position);
        // Also checks the high watermark, because an operator can set the group's offset beyond the start of an open transaction.
        if next < first || (next > last_stable && next > self.high_watermark(admin, partition).await?) {
            report_lost(topic, (partition, next), first);
            next = first;
        }
        if stored != Some(next) {
            self.store.reset(&log, next).await.map_err(unavailable)?;
        }
        let sought = consumer.seek(topic, partition, next).await;
        sought.map_err(|error| topic_failure(&error, topic))?;
        let mut partitions = self.partitions();
        partitions.unread.remove(&partition);
        partitions
            .resumed
            .insert(partition, ResumedPartition { log, next });
        Ok(next)
    }

    /// Records a seek, so that the offset range stored with the next record does not cover records that the seek has skipped.
    pub(crate) fn seek(&self, (partition, offset): Position) {
        if let Some(resumed) = self.partitions().resumed.get_mut(&partition) {
            resumed.next = offset;
        }
    }

    /// Advances the partition past a polled record, and returns the offset range that the inbox stores for that record.
    pub(crate) fn deliver(&self, (partition, offset): Position) -> Option<Offset> {
        let mut partitions = self.partitions();
        let resumed = partitions.resumed.get_mut(&partition)?;
        let from = resumed.next.min(offset);
        resumed.next = offset + 1;
        Some(self.store.offset(&resumed.log, from, offset))
    }

    /// Records that all messages before these offsets are acknowledged. Returns the offsets whose checkpoint succeeded.
    pub(crate) async fn checkpoint(&self, offsets: &[Position]) -> Vec<Position> {
        let mut stored = Vec::new();
        for &(partition, offset) in offsets {
            let log = self
                .partitions()
                .resumed
                .get(&partition)
                .map(|resumed| resumed.log.clone());
            match log {
                Some(log) if self.store.checkpoint(&log, offset).await => stored.push((partition, offset)),
                // Stops at the first failure, because the other partitions use the same database.
                Some(_) => break,
                None => {}
            }
        }
        stored
    }

    /// The end of a partition, including the records of open transactions.
    async fn high_watermark(&self, admin: &AdminClient, partition: i32) -> Result<i64, Failure> {
        let topic = &self.topic;
        let latest = [(TopicPartition::new(topic, partition), OffsetSpec::Latest)];
        let listed = admin.list_offsets(latest, ListOffsetsOptions::default()).await;
        let listed = listed.and_then(|listed| listed.into_values().next().transpose());
        let listed = listed.map_err(|error| topic_failure(&error, topic))?;
        Ok(listed.ok_or_else(|| no_topic(topic))?.offset)
    }

    /// The prefix of the partitions' names in the store. It includes the topic's id, because offsets restart at zero in a recreated topic,
    /// and differ in a mirror on another cluster.
    async fn log_prefix(&self, consumer: &Consumer) -> Result<String, Failure> {
        let topic = &self.topic;
        let found = consumer.fetch_metadata(Some(topic)).await;
        let found = found.map_err(|error| topic_failure(&error, topic))?;
        let id = found.topics.first().ok_or_else(|| no_topic(topic))?.topic_id;
        Ok(format!("{topic}/{:032x}/", u128::from_be_bytes(id)))
    }

    fn partitions(&self) -> MutexGuard<'_, Partitions> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Logs that the subscription's next offset is out of the partition's range, so reading resumes at `first`.
pub(crate) fn report_lost(topic: &str, (partition, next): Position, first: i64) {
    tracing::error!(
        topic,
        partition,
        from = next,
        to = first,
        "messages lost: the next offset is out of range; resuming at the earliest offset"
    );
}

fn unavailable(error: BoxError) -> Failure {
    Failure::Unavailable(format!(
        "the service's database is unavailable, or has no table for the offsets (consumer_tables): {}",
        error_chain(&*error)
    ))
}

#[cfg(test)]
mod tests {
    use unanimo_messages::{Database, Inbox, PostgresConnection};

    use super::*;

    struct NoDatabase;

    impl Database for NoDatabase {
        type Connection = PostgresConnection;

        async fn connect(&self) -> Result<PostgresConnection, BoxError> {
            Err("no database".into())
        }
    }

    #[test]
    fn a_range_covers_gaps_of_the_log_but_no_records_that_a_seek_skips() {
        let store = Arc::new(Inbox::new("billing").offsets(NoDatabase));
        let stored = StoredOffsets::new(Arc::clone(&store), "orders");
        let log = "orders/0".to_owned();
        stored
            .partitions()
            .resumed
            .insert(0, ResumedPartition { log, next: 2 });
        for (sought, offset, from) in [(None, 2, 2), (None, 9, 3), (Some(2), 2, 2), (Some(9), 9, 9)] {
            if let Some(sought) = sought {
                stored.seek((0, sought));
            }
            assert_eq!(
                stored.deliver((0, offset)),
                Some(store.offset("orders/0", from, offset))
            );
        }
    }
}
