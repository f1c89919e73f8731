//! Where a member resumes a partition, and how a subscription stops when unread messages are gone.
//!
//! The offset in the service's database has precedence over that of the consumer group. A group without any
//! offsets follows the option `start`, and a partition that was added later begins at zero.
//!
//! When an offset is out of range, or the log was truncated, the member commits it with a *stop flag* as
//! metadata, and leaves the group. The flag outlasts restarts, and a truncated log that grows past the offset
//! again. No member joins a group with a flag, so the group becomes empty, and an operator can reset its
//! offsets, which erases the flag. The stored offset is replaced by [`STOPPED`], so that the operator's
//! choice counts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use unanimo_messages::broker::{Failure, Start, error_chain, unread_messages_lost};
use unanimo_messages::{BoxError, OffsetStore};

use crate::KafkaOptions;
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::failure::{code, is_rebalance, topic_failure};
use crate::member::GroupConsumer;
use crate::native::Description;
use crate::progress::Position;

/// Begins the metadata of a stop flag. The cause follows.
const STOP_FLAG: &str = "unanimo stopped: ";

/// The stored offset of a partition that waits for an operator. No stored range follows it.
const STOPPED: i64 = -1;

/// What a subscriber keeps from one membership to the next.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) options: KafkaOptions,
    pub(crate) topic: String,
    pub(crate) group: String,
    /// None if the offsets are only in Kafka.
    pub(crate) store: Option<OffsetStore>,
    /// Whether this subscriber has seen offsets of its group. If they are missing afterwards, the broker has
    /// lost them.
    has_subscribed: AtomicBool,
    /// A loss whose stop flags are not committed yet.
    unflagged: Mutex<Option<Loss>>,
}

#[derive(Clone, Debug)]
struct Loss {
    positions: Vec<Position>,
    cause: String,
}

impl Subscription {
    pub(crate) fn new(options: KafkaOptions, topic: &str, group: &str, store: Option<OffsetStore>) -> Self {
        Self {
            options,
            topic: topic.to_owned(),
            group: group.to_owned(),
            store,
            has_subscribed: AtomicBool::new(false),
            unflagged: Mutex::default(),
        }
    }

    /// These positions in the client's terms.
    pub(crate) fn list(&self, positions: &[Position]) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for &(partition, offset) in positions {
            // Fails only for a negative offset, and leaves it unset.
            let _ = list
                .add_partition(&self.topic, partition)
                .set_offset(Offset::Offset(offset));
        }
        list
    }

    pub(crate) fn failure(&self, code: Code) -> Failure {
        topic_failure(code, &self.topic)
    }

    fn unflagged(&self) -> MutexGuard<'_, Option<Loss>> {
        self.unflagged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The offsets of a subscription, in Kafka and in the service's database.
pub(crate) struct Offsets<'a> {
    pub(crate) subscription: &'a Subscription,
    pub(crate) consumer: &'a Client<GroupConsumer>,
    pub(crate) topic: Description,
}

impl Offsets<'_> {
    /// Refuses a subscription that is stopped, or could reprocess messages. Called before the member joins,
    /// because each join causes a rebalance. Returns the first offsets of a new group, so that it also
    /// receives the messages that are published while it forms.
    pub(crate) async fn check(&self) -> Result<Vec<Position>, Failure> {
        if self.committed().await?.is_empty() {
            return self.first_offsets().await;
        }
        // While the database is unavailable, the member could not resume its partitions.
        self.has_stored(0..1).await?;
        Ok(Vec::new())
    }

    /// The offsets at which these partitions resume. `start` is the result of [`check`](Self::check), until
    /// the group has offsets.
    pub(crate) async fn resume(
        &self,
        partitions: &[i32],
        start: &mut Vec<Position>,
    ) -> Result<Vec<Position>, Failure> {
        let unflagged = self.subscription.unflagged().clone();
        if let Some(loss) = unflagged {
            return Err(self.flag(loss).await);
        }
        let mut committed = self.committed().await?;
        if !committed.is_empty() {
            start.clear();
        } else {
            if start.is_empty() {
                *start = self.first_offsets().await?;
            }
            // Commits all partitions, or another member would take its own for added ones.
            if self.commit(start, "").await? {
                committed.extend(start.drain(..));
            } else {
                // The group rebalances, so this assignment ends anyway.
                return Ok(Vec::new());
            }
        }
        let mut positions = Vec::new();
        for &partition in partitions {
            let offset = self
                .resume_one(partition, committed.get(&partition).copied())
                .await?;
            positions.push((partition, offset));
        }
        Ok(positions)
    }

    async fn resume_one(&self, partition: i32, committed: Option<i64>) -> Result<i64, Failure> {
        let Some(store) = &self.subscription.store else {
            return Ok(committed.unwrap_or(0));
        };
        let log = self.log(partition);
        match (store.resume_at(&log).await.map_err(unavailable)?, committed) {
            // The flag has expired with the group's offsets.
            (Some(STOPPED), None) => {
                let cause = format!("partition {partition} has been waiting for an operator");
                Err(self
                    .flag(Loss {
                        positions: vec![(partition, 0)],
                        cause,
                    })
                    .await)
            }
            (Some(STOPPED) | None, _) => {
                let next = committed.unwrap_or(0);
                store.reset(&log, next).await.map_err(unavailable)?;
                Ok(next)
            }
            (Some(stored), _) => Ok(stored),
        }
    }

    /// Records that all messages before these offsets are acknowledged. Returns the offsets that the database
    /// and the group have stored.
    pub(crate) async fn checkpoint(&self, mut offsets: Vec<Position>) -> Result<Vec<Position>, Failure> {
        if let Some(store) = &self.subscription.store {
            let mut stored = 0;
            // Stops at the first failure, because the other partitions use the same database.
            while let Some(&(partition, offset)) = offsets.get(stored)
                && store.checkpoint(&self.log(partition), offset).await
            {
                stored += 1;
            }
            offsets.truncate(stored);
        }
        if !self.commit(&offsets, "").await? {
            offsets.clear();
        }
        Ok(offsets)
    }

    /// Stops the subscription after the client has found one of these positions invalid. It does not say
    /// which.
    pub(crate) async fn stop(&self, positions: Vec<Position>, is_truncation: bool) -> Failure {
        let mut lost = Vec::new();
        for &(partition, next) in &positions {
            let cause = match self.watermarks(partition).await {
                Ok((first, _)) if next < first => format!(
                    "offsets {next} to {} of partition {partition} were deleted",
                    first - 1
                ),
                Ok((_, end)) if next > end => {
                    format!("partition {partition} was truncated to before offset {next}")
                }
                // The next membership finds the offset out of range again, but would not find a truncation
                // again.
                Err(failure) if !is_truncation => return failure,
                _ => continue,
            };
            lost.push(((partition, next), cause));
        }
        let loss = match lost.first() {
            Some((_, cause)) => Loss {
                cause: cause.clone(),
                positions: lost.iter().map(|(position, _)| *position).collect(),
            },
            // The log has grown past the position again, and only its leader epoch has revealed the
            // truncation.
            None => Loss {
                positions,
                cause: "a partition was truncated".to_owned(),
            },
        };
        self.flag(loss).await
    }

    /// Commits the stop flags of a loss. If that fails, the next assignment tries again.
    async fn flag(&self, loss: Loss) -> Failure {
        *self.subscription.unflagged() = Some(loss.clone());
        match self
            .commit(&loss.positions, &format!("{STOP_FLAG}{}", loss.cause))
            .await
        {
            Ok(true) => {
                *self.subscription.unflagged() = None;
                self.stopped(loss).await
            }
            Ok(false) => self.subscription.failure(Code::RebalanceInProgress),
            Err(failure) => failure,
        }
    }

    /// Hands flagged partitions over to the operator, and returns the failure with the command.
    async fn stopped(&self, loss: Loss) -> Failure {
        let Subscription {
            options,
            topic,
            group,
            store,
            ..
        } = self.subscription;
        let mut partitions = Vec::new();
        for (partition, _) in loss.positions {
            if let Some(store) = store
                && let Err(error) = store.reset(&self.log(partition), STOPPED).await
            {
                return unavailable(error);
            }
            partitions.push(partition.to_string());
        }
        let command = format!(
            "kafka-consumer-groups.sh --bootstrap-server {} --group {group} --topic {topic}:{} --reset-offsets --to-earliest --execute",
            options.servers.replace(char::is_whitespace, ""),
            partitions.join(",")
        );
        unread_messages_lost(topic, &loss.cause, &command)
    }

    /// The name of a partition in the database. It includes the topic's id, because offsets restart at zero
    /// in a recreated topic, and differ in a mirror on another cluster.
    pub(crate) fn log(&self, partition: i32) -> String {
        format!("{}/{:032x}/{partition}", self.subscription.topic, self.topic.id)
    }

    /// The group's offsets, by partition. Fails if one has a stop flag.
    async fn committed(&self) -> Result<BTreeMap<i32, i64>, Failure> {
        let all: Vec<Position> = (0..self.topic.partitions)
            .map(|partition| (partition, 0))
            .collect();
        let all = self.subscription.list(&all);
        let fetched = self.consumer.call(move |consumer, _| {
            let mut offsets = Vec::new();
            for entry in consumer
                .committed_offsets(all.clone(), REQUEST_TIMEOUT)
                .map_err(code)?
                .elements()
            {
                entry.error().map_err(code)?;
                if let Offset::Offset(offset) = entry.offset() {
                    offsets.push((
                        (entry.partition(), offset),
                        entry.metadata().strip_prefix(STOP_FLAG).map(str::to_owned),
                    ));
                }
            }
            Ok(offsets)
        });
        let fetched = fetched.await.map_err(|code| self.subscription.failure(code))?;
        self.subscription
            .has_subscribed
            .fetch_or(!fetched.is_empty(), Ordering::Relaxed);
        if let Some(cause) = fetched.iter().find_map(|(_, cause)| cause.clone()) {
            let positions = fetched
                .iter()
                .filter(|(_, cause)| cause.is_some())
                .map(|(position, _)| *position)
                .collect();
            return Err(self.stopped(Loss { positions, cause }).await);
        }
        Ok(fetched.into_iter().map(|(position, _)| position).collect())
    }

    /// Commits offsets to the group. Returns false if it is rebalancing.
    async fn commit(&self, offsets: &[Position], metadata: &str) -> Result<bool, Failure> {
        if offsets.is_empty() {
            return Ok(true);
        }
        let list = self.subscription.list(offsets);
        if !metadata.is_empty() {
            list.elements()
                .iter_mut()
                .for_each(|entry| entry.set_metadata(metadata));
        }
        match self
            .consumer
            .call(move |consumer, _| consumer.commit(&list, CommitMode::Sync).map_err(code))
            .await
        {
            Ok(()) => {
                self.subscription.has_subscribed.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(code) if is_rebalance(code) => Ok(false),
            Err(code) => Err(self.subscription.failure(code)),
        }
    }

    /// The first offset of each partition, for a group without offsets. Empty if the database has the
    /// offsets, which Kafka has removed.
    async fn first_offsets(&self) -> Result<Vec<Position>, Failure> {
        let Subscription {
            options,
            topic,
            group,
            has_subscribed,
            ..
        } = self.subscription;
        if self.has_stored(0..self.topic.partitions).await? {
            return Ok(Vec::new());
        }
        let mut ends = Vec::new();
        for partition in 0..self.topic.partitions {
            ends.push((partition, self.watermarks(partition).await?));
        }
        let has_messages = ends.iter().any(|(_, (first, next))| first < next);
        let start = Start::choose(
            options.start,
            has_subscribed.load(Ordering::Relaxed),
            has_messages,
            topic,
            group,
        )?;
        let offsets = ends.into_iter().map(|(partition, (first, next))| match start {
            Start::First => (partition, first),
            Start::Next => (partition, next),
        });
        Ok(offsets.collect())
    }

    /// The first offset of a partition, and its end before any open transaction.
    async fn watermarks(&self, partition: i32) -> Result<(i64, i64), Failure> {
        let topic = self.subscription.topic.clone();
        let found = self.consumer.call(move |consumer, _| {
            consumer
                .fetch_watermarks(&topic, partition, REQUEST_TIMEOUT)
                .map_err(code)
        });
        found.await.map_err(|code| self.subscription.failure(code))
    }

    /// Whether the service's database has an offset for any of these partitions.
    async fn has_stored(&self, partitions: std::ops::Range<i32>) -> Result<bool, Failure> {
        if let Some(store) = &self.subscription.store {
            for partition in partitions {
                if store.has(&self.log(partition)).await.map_err(unavailable)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn unavailable(error: BoxError) -> Failure {
    Failure::Unavailable(format!(
        "the service's database is unavailable, or has no table for the offsets (consumer_tables): {}",
        error_chain(&*error)
    ))
}
