//! The membership in a consumer group, from joining to leaving.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use krafka::admin::AdminClient;
use krafka::consumer::{
    AutoOffsetReset, Consumer, ConsumerRebalanceListener, IsolationLevel, TopicPartition,
};
use krafka::{CloseOptions, ConsumerRecord, KrafkaError};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use unanimo_messages::Offset;
use unanimo_messages::broker::{Failure, error_chain};

use crate::client::connect;
use crate::failure::{check_topic, connect_failure, is_lost, is_rebalance, no_topic, topic_failure};
use crate::offsets::{
    assigned, cached_metadata, check_subscription, commit_offsets, has_leader, metadata, reset_offsets,
};
use crate::progress::{Position, Progress};
use crate::source::Source;
use crate::stored_offsets::StoredOffsets;

/// Interval at which a member checks its connections, and refreshes the topic's metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum interval of heartbeats. A new member waits until all others have rejoined, and they learn of the rebalance from the reply to a
/// heartbeat.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// Maximum bytes of a fetch from one broker. A larger batch is fetched alone.
const FETCH_BYTES: i32 = 1024 * 1024;

/// Maximum records that the client buffers: enough for the fetches from several brokers. It discards the rest, and fetches them again.
const BUFFERED_RECORDS: i32 = 10_000;

/// Maximum time that a broker holds a fetch open while it has no messages. The client waits for all brokers, so an idle broker delays the
/// messages from the others.
const FETCH_WAIT: Duration = Duration::from_millis(100);

/// Timeout of the last commit before a partition goes to another member. If the commit fails, acknowledged messages are redelivered
/// to that member.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member of the group. Dropping it leaves the group, so that its partitions are reassigned immediately.
pub(crate) struct Member<'a> {
    source: &'a Source,
    consumer: ConsumerGuard,
    admin: AdminClient,
    /// The topic's id before the member joined.
    topic_id: [u8; 16],
    /// The topic's partitions before the member joined.
    partitions: Vec<i32>,
    pub(crate) progress: Arc<Progress>,
    /// None if the offsets are only in Kafka.
    stored: Option<Arc<StoredOffsets>>,
    /// The starting offsets of a new group. Cleared at the first delivery, because from then on missing offsets mean that the broker has
    /// lost them.
    start: Mutex<Vec<Position>>,
}

/// Drop guard: closes the consumer, even if the join fails or is cancelled.
struct ConsumerGuard {
    consumer: Arc<Consumer>,
    /// See [`Source::membership`].
    membership: mpsc::Sender<Infallible>,
}

impl Deref for ConsumerGuard {
    type Target = Consumer;

    fn deref(&self) -> &Consumer {
        &self.consumer
    }
}

impl Drop for ConsumerGuard {
    fn drop(&mut self) {
        // Without a runtime the member does not leave the group, and expires after its session timeout.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (consumer, membership) = (Arc::clone(&self.consumer), self.membership.clone());
        runtime.spawn(async move {
            let options = CloseOptions::new().timeout(CLOSE_TIMEOUT);
            if let Err(error) = consumer.close_with(options).await {
                tracing::debug!(error = %error_chain(&error), "cannot leave the consumer group");
            }
            drop(membership);
        });
    }
}

/// Commits the offsets of partitions that go to another member.
struct Handover {
    topic: String,
    progress: Arc<Progress>,
    stored: Option<Arc<StoredOffsets>>,
    consumer: OnceLock<Weak<Consumer>>,
}

impl ConsumerRebalanceListener for Handover {
    async fn on_partitions_assigned(&self, partitions: &[TopicPartition]) {
        if let Some(stored) = &self.stored {
            stored.assign(partitions.iter().map(TopicPartition::partition));
        }
    }

    async fn on_partitions_revoked(&self, partitions: &[TopicPartition]) {
        if let Some(consumer) = self.consumer.get().and_then(Weak::upgrade) {
            let commit = commit(&consumer, &self.topic, &self.progress, self.stored.as_deref());
            let committed = match timeout(COMMIT_TIMEOUT, commit).await {
                Ok(committed) => committed.map_err(|error| error_chain(&error)),
                Err(_) => Err(format!("timed out after {COMMIT_TIMEOUT:?}")),
            };
            if let Err(error) = committed {
                tracing::debug!(
                    %error,
                    topic = self.topic,
                    "cannot commit the final offsets; messages will be redelivered"
                );
            }
        }
        self.on_partitions_lost(partitions).await;
    }

    async fn on_partitions_lost(&self, partitions: &[TopicPartition]) {
        let partitions = partitions.iter().map(TopicPartition::partition);
        self.progress.forget(partitions.clone());
        if let Some(stored) = &self.stored {
            stored.revoke(partitions);
        }
    }
}

impl<'a> Member<'a> {
    /// Starts to join the group.
    pub(crate) async fn join(source: &'a Source) -> Result<Self, Failure> {
        let (options, topic) = (&source.options, &source.topic);
        check_topic(topic)?;
        let progress = Arc::new(Progress::default());
        let stored = source.offsets.clone();
        let stored = stored.map(|store| Arc::new(StoredOffsets::new(store, topic)));
        let handover = Arc::new(Handover {
            topic: topic.clone(),
            progress: Arc::clone(&progress),
            stored: stored.clone(),
            consumer: OnceLock::new(),
        });
        let client = connect(options, Some(CHECK_INTERVAL)).await?;
        let consumer = client
            .consumer(&source.group)
            .enable_auto_commit(false)
            .auto_offset_reset(AutoOffsetReset::None)
            .isolation_level(IsolationLevel::ReadCommitted)
            .session_timeout(options.redeliver_after)
            .heartbeat_interval((options.redeliver_after / 5).min(MAX_HEARTBEAT_INTERVAL))
            // A poll of several messages could exceed `prefetch`. The client buffers further messages.
            .max_poll_records(1)
            .fetch_max_bytes(FETCH_BYTES)
            .max_buffered_records(BUFFERED_RECORDS)
            .fetch_max_wait(FETCH_WAIT)
            .metrics_push(false)
            .rebalance_listener(Arc::clone(&handover))
            .build();
        let consumer = consumer.await;
        let consumer = consumer.map_err(|error| connect_failure(&error, &options.servers))?;
        let consumer = ConsumerGuard {
            consumer: Arc::new(consumer),
            membership: source.membership.clone(),
        };
        // Cannot fail, because the cell is set only here.
        let _ = handover.consumer.set(Arc::downgrade(&consumer.consumer));
        let found = metadata(&consumer, topic).await?;
        let start = check_subscription(&consumer, source, stored.as_deref()).await?;
        let joined = consumer.subscribe([topic]).await;
        joined.map_err(|error| topic_failure(&error, topic))?;
        Ok(Self {
            source,
            consumer,
            admin: client.admin(),
            topic_id: found.topic_id,
            partitions: found.partitions.into_keys().collect(),
            progress,
            stored,
            start: Mutex::new(start),
        })
    }

    /// Polls for the next message. Returns no record if `wait` expires first.
    pub(crate) async fn poll(&self, wait: Duration) -> Result<Vec<ConsumerRecord>, Failure> {
        match self.consumer.poll(wait).await {
            Ok(mut records) => {
                self.resume(&mut records).await?;
                if !records.is_empty() {
                    self.start().clear();
                    self.source.has_subscribed.store(true, Ordering::Relaxed);
                }
                Ok(records)
            }
            Err(KrafkaError::NoOffset { partitions }) => {
                let missing: Vec<i32> = partitions.into_iter().map(|(_, partition)| partition).collect();
                self.progress.forget(missing.iter().copied());
                let start = self.start().clone();
                let stored = self.stored.as_deref();
                reset_offsets(&self.consumer, self.source, stored, &missing, start).await?;
                if let Some(stored) = stored {
                    stored.assign(missing.into_iter());
                }
                Ok(Vec::new())
            }
            Err(error) => Err(topic_failure(&error, &self.source.topic)),
        }
    }

    /// Fails if the cached metadata shows a recreated topic or new partitions, so that the reader joins again. Otherwise the Kafka client
    /// would keep its stale positions and assignment.
    async fn check_metadata(&self) -> Result<(), Failure> {
        let topic = &self.source.topic;
        let Some(current) = cached_metadata(&self.consumer, topic).await? else {
            return Ok(());
        };
        // An all-zero id means that the broker's reply had no topic id.
        let ids = [self.topic_id, current.topic_id];
        let change = if ids[0] != ids[1] && !ids.contains(&[0; 16]) {
            // The final commit must not apply the old topic's offsets to the new one.
            self.progress.forget(self.partitions.iter().copied());
            "was recreated"
        } else if current.partition_count() > self.partitions.len() {
            "has new partitions"
        } else {
            return Ok(());
        };
        Err(Failure::Unavailable(format!(
            "the topic {topic} {change}; rejoining the consumer group"
        )))
    }

    /// Seeks newly assigned partitions to the offsets stored in the service's database. Removes their records from `records`, because those
    /// were fetched from the group's offsets instead.
    async fn resume(&self, records: &mut Vec<ConsumerRecord>) -> Result<(), Failure> {
        let Some(stored) = &self.stored else {
            return Ok(());
        };
        for partition in stored.unread() {
            let polled = records.iter().find(|record| record.partition == partition);
            let position = match polled {
                Some(record) => Some(record.offset),
                // Skips a leaderless partition until the next poll: an error would stop the other partitions.
                None if !has_leader(&self.consumer, &self.source.topic, partition).await? => continue,
                None => self.consumer.position(&self.source.topic, partition).await,
            };
            records.retain(|record| record.partition != partition);
            // No position means that the group has no offset for this partition yet. The next poll reports that as `NoOffset`.
            let Some(position) = position else { continue };
            let next = stored
                .resume(&self.consumer, &self.admin, partition, position)
                .await?;
            // The commit only serves Kafka's tools, which show the consumer lag.
            if next != position
                && let Err(error) =
                    commit_offsets(&self.consumer, &self.source.topic, &[(partition, next)]).await
            {
                tracing::debug!(error = %error_chain(&error), partition, "cannot commit the stored offset to the group");
            }
        }
        Ok(())
    }

    /// The offset that the inbox stores for a record. Call it for each polled record, in order.
    pub(crate) fn stored_offset(&self, record: &ConsumerRecord) -> Option<Offset> {
        self.stored.as_ref()?.deliver((record.partition, record.offset))
    }

    fn start(&self) -> MutexGuard<'_, Vec<Position>> {
        self.start.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls with the assigned partitions paused, because a member that does not poll for minutes loses its partitions.
    pub(crate) async fn poll_without_messages(&self) -> Result<Vec<ConsumerRecord>, Failure> {
        let topic = &self.source.topic;
        let assigned = assigned(&self.consumer, topic).await;
        self.consumer.pause(topic, &assigned).await;
        // A partition that was assigned after the pause may return a message.
        let polled = self.poll(Duration::ZERO).await;
        self.consumer.resume(topic, &assigned).await;
        polled
    }

    /// Commits the acknowledged offsets, if there are new ones.
    pub(crate) async fn commit(&self) -> Result<(), Failure> {
        self.check_metadata().await?;
        let topic = &self.source.topic;
        match commit(&self.consumer, topic, &self.progress, self.stored.as_deref()).await {
            Err(error) if !is_rebalance(&error) => Err(topic_failure(&error, topic)),
            _ => Ok(()),
        }
    }

    /// Seeks back to messages whose receipts were dropped.
    pub(crate) async fn rewind(&self) -> Result<(), Failure> {
        let topic = &self.source.topic;
        for (partition, offset) in self.progress.dropped() {
            let found = self.consumer.seek(topic, partition, offset).await;
            found.map_err(|error| topic_failure(&error, topic))?;
            if let Some(stored) = &self.stored {
                stored.seek((partition, offset));
            }
        }
        Ok(())
    }

    /// Returns when a broker cannot be reached, the topic is missing, or access to it is denied. The client itself would only log a lost
    /// connection, and reconnect with stale passwords and certificates.
    pub(crate) async fn monitor_connections(&self) -> Failure {
        let mut turn = 0_usize;
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(failure) = self.check_connections(turn).await {
                return failure;
            }
            turn = turn.wrapping_add(1);
        }
    }

    /// Refreshes the metadata, and probes the group's coordinator and the leader of one partition, chosen round-robin.
    async fn check_connections(&self, turn: usize) -> Result<(), Failure> {
        let topic = &self.source.topic;
        match self.consumer.fetch_metadata(Some(topic)).await {
            Ok(found) if found.topics.iter().all(|found| found.partitions.is_empty()) => {
                return Err(no_topic(topic));
            }
            Err(error) if !is_lost(&error) => return Err(topic_failure(&error, topic)),
            // Ignores a lost connection, because the refresh goes to an arbitrary broker, which this member may not need.
            _ => {}
        }
        let assigned = assigned(&self.consumer, topic).await;
        // A member without partitions may be joining, which lasts until dead members have expired. Meanwhile the group's coordinator is not
        // probed: it answers no other request on that connection, so the probe would time out and the client would close the connection.
        let may_be_joining = assigned.is_empty();
        let partitions = if may_be_joining {
            &self.partitions
        } else {
            &assigned
        };
        let partition = partitions.get(turn % partitions.len().max(1));
        let partition = partition.copied().unwrap_or_default();
        let probe = async {
            if !may_be_joining {
                self.consumer.committed(&[(topic.as_str(), partition)]).await?;
            }
            self.consumer.fetch_watermarks(topic, partition).await
        };
        match probe.await {
            Err(error) if is_lost(&error) => Err(topic_failure(&error, topic)),
            // Other errors are temporary, such as a partition without a leader.
            _ => Ok(()),
        }
    }
}

async fn commit(
    consumer: &Consumer,
    topic: &str,
    progress: &Progress,
    stored: Option<&StoredOffsets>,
) -> krafka::Result<()> {
    let mut offsets = progress.to_commit();
    if let Some(stored) = stored {
        // Offsets whose checkpoint fails stay uncommitted, so the next call retries them.
        offsets = stored.checkpoint(&offsets).await;
    }
    if !offsets.is_empty() {
        commit_offsets(consumer, topic, &offsets).await?;
        progress.record_committed(&offsets);
    }
    Ok(())
}
