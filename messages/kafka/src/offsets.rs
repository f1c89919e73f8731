//! Chooses the first offset of partitions for which the group has none.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use krafka::consumer::{CommittedPosition, Consumer, OffsetAndMetadata, TopicPartition};
use krafka::{KrafkaError, TopicInfo};
use tokio::time::sleep;
use unanimo_messages::broker::{Failure, Start};

use crate::failure::{is_rebalance, no_topic, topic_failure};
use crate::progress::Position;
use crate::source::Source;
use crate::stored_offsets::{StoredOffsets, report_lost};

/// Polling interval while another member chooses the offsets of a new group.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The id and the partitions of a topic, from the client's cache unless that has expired.
pub(crate) async fn metadata(consumer: &Consumer, topic: &str) -> Result<TopicInfo, Failure> {
    let found = consumer.fetch_metadata(Some(topic)).await;
    let found = found.map_err(|error| topic_failure(&error, topic))?;
    let found = found
        .topics
        .into_iter()
        .find(|found| !found.partitions.is_empty());
    found.ok_or_else(|| no_topic(topic))
}

/// Like [`metadata`], but never asks a broker. None if the cache lacks the topic.
pub(crate) async fn cached_metadata(consumer: &Consumer, topic: &str) -> Result<Option<TopicInfo>, Failure> {
    let cached = consumer.fetch_metadata(None).await;
    let cached = cached.map_err(|error| topic_failure(&error, topic))?;
    Ok(cached.topics.into_iter().find(|cached| cached.name == topic))
}

async fn partitions(consumer: &Consumer, topic: &str) -> Result<Vec<i32>, Failure> {
    Ok(metadata(consumer, topic).await?.partitions.into_keys().collect())
}

/// Whether a broker serves the partition, according to the cached metadata.
pub(crate) async fn has_leader(consumer: &Consumer, topic: &str, partition: i32) -> Result<bool, Failure> {
    let cached = cached_metadata(consumer, topic).await?;
    let leader = cached.and_then(|cached| Some(cached.partitions.get(&partition)?.leader));
    Ok(leader.is_some_and(|leader| leader >= 0))
}

/// The partitions that are assigned to this member.
pub(crate) async fn assigned(consumer: &Consumer, topic: &str) -> Vec<i32> {
    consumer.assignment().await.remove(topic).unwrap_or_default()
}

/// Returns the starting offsets of a new group, or an empty list if the group already has offsets. Refuses a subscription that could
/// reprocess messages. Called before the member joins the group, because each attempt to join causes a rebalance.
pub(crate) async fn check_subscription(
    consumer: &Consumer,
    source: &Source,
    stored: Option<&StoredOffsets>,
) -> Result<Vec<Position>, Failure> {
    let partitions = partitions(consumer, &source.topic).await?;
    if fetch_committed(consumer, source, &partitions).await?.is_empty() {
        return first_offsets(consumer, source, stored, &partitions).await;
    }
    // Probes the database: while it is unavailable, the member could not resume its partitions.
    has_stored(consumer, stored, &partitions[..1]).await?;
    Ok(Vec::new())
}

/// Commits offsets for partitions that have none, or whose next message was deleted. `start` is the result of
/// [`check_subscription`], or empty if this member has received messages since.
pub(crate) async fn reset_offsets(
    consumer: &Consumer,
    source: &Source,
    stored: Option<&StoredOffsets>,
    missing: &[i32],
    start: Vec<Position>,
) -> Result<(), Failure> {
    let topic = &source.topic;
    let fail = |error: KrafkaError| topic_failure(&error, topic);
    let partitions = partitions(consumer, topic).await?;
    let committed = fetch_committed(consumer, source, &partitions).await?;
    let mut offsets = Vec::new();
    if !committed.is_empty() {
        for partition in missing {
            let known = committed.get(&(topic.clone(), *partition));
            let known = known.map(|known| known.offset);
            if known.is_none() && !has_leader(consumer, topic, *partition).await? {
                // The client looks up the offset once there is a leader. An error here would stop the other partitions.
                consumer
                    .seek_to_beginning(topic, *partition)
                    .await
                    .map_err(fail)?;
                continue;
            }
            let (first, next) = consumer.fetch_watermarks(topic, *partition).await.map_err(fail)?;
            // Another member may have committed a valid offset since the error.
            let found = known.filter(|known| (first..=next).contains(known));
            // If the service's database has an offset for the partition, any loss is reported later, when the member resumes from that
            // offset.
            if let (Some(known), None) = (known, found)
                && !has_stored(consumer, stored, &[*partition]).await?
            {
                report_lost(topic, (*partition, known), first);
            }
            // A partition that was added to the topic begins with its first message.
            offsets.push((*partition, found.unwrap_or(first)));
        }
    } else if assigned(consumer, topic).await.contains(&0) {
        // Prefers the offsets chosen before the join, so that the group also receives the messages published while it was forming.
        offsets = match start.is_empty() {
            true => first_offsets(consumer, source, stored, &partitions).await?,
            false => start,
        };
    } else {
        // All members of a new group find no offsets. The one with partition 0 commits them for all partitions, and the others wait.
        sleep(POLL_INTERVAL).await;
    }
    match commit_offsets(consumer, topic, &offsets).await {
        Err(error) if is_rebalance(&error) => return Ok(()),
        result => result.map_err(fail)?,
    }
    source
        .has_subscribed
        .fetch_or(!offsets.is_empty(), Ordering::Relaxed);
    for (partition, offset) in offsets {
        if missing.contains(&partition) {
            consumer.seek(topic, partition, offset).await.map_err(fail)?;
        }
    }
    Ok(())
}

pub(crate) async fn commit_offsets(
    consumer: &Consumer,
    topic: &str,
    offsets: &[Position],
) -> krafka::Result<()> {
    let offsets = offsets.iter().map(|(partition, offset)| {
        let partition = TopicPartition::new(topic, *partition);
        (partition, OffsetAndMetadata::new(*offset))
    });
    let offsets: Vec<_> = offsets.collect();
    consumer.commit_offsets(offsets).await
}

/// Whether the service's database has an offset for any of these partitions.
async fn has_stored(
    consumer: &Consumer,
    stored: Option<&StoredOffsets>,
    partitions: &[i32],
) -> Result<bool, Failure> {
    match stored {
        Some(stored) => stored.has_any(consumer, partitions).await,
        None => Ok(false),
    }
}

/// Fetches the group's committed offsets, and sets `source.has_subscribed` if there are any.
async fn fetch_committed(
    consumer: &Consumer,
    source: &Source,
    partitions: &[i32],
) -> Result<HashMap<(String, i32), CommittedPosition>, Failure> {
    let topic = source.topic.as_str();
    let partitions: Vec<(&str, i32)> = partitions.iter().map(|partition| (topic, *partition)).collect();
    let committed = consumer.committed(&partitions).await;
    let committed = committed.map_err(|error| topic_failure(&error, topic))?;
    source
        .has_subscribed
        .fetch_or(!committed.is_empty(), Ordering::Relaxed);
    Ok(committed)
}

/// The first offset of each partition, for a group without offsets.
async fn first_offsets(
    consumer: &Consumer,
    source: &Source,
    stored: Option<&StoredOffsets>,
    partitions: &[i32],
) -> Result<Vec<Position>, Failure> {
    let topic = &source.topic;
    let mut ends = Vec::new();
    for partition in partitions {
        let found = consumer.fetch_watermarks(topic, *partition).await;
        let (first, next) = found.map_err(|error| topic_failure(&error, topic))?;
        ends.push((*partition, first, next));
    }
    let has_messages = ends.iter().any(|(_, first, next)| first < next);
    let has_subscribed = source.has_subscribed.load(Ordering::Relaxed);
    let start = match has_stored(consumer, stored, partitions).await? {
        // Kafka has removed the offsets of the group. Each member seeks to the stored ones before it delivers a message.
        true => Start::First,
        false => Start::choose(
            source.options.start,
            has_subscribed,
            has_messages,
            topic,
            &source.group,
        )?,
    };
    let offsets = ends.into_iter().map(|(partition, first, next)| match start {
        Start::First => (partition, first),
        Start::Next => (partition, next),
    });
    Ok(offsets.collect())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use krafka::testing::FakeBroker;

    use super::*;

    /// The lookup must not refresh the metadata, because a failed refresh would make the member leave the group.
    #[tokio::test]
    async fn the_leader_is_looked_up_without_a_round_trip() {
        let broker = FakeBroker::start().await.unwrap();
        broker.create_topic("orders", 1);
        // Long enough for a disk that stalls.
        let within = Duration::from_secs(60);
        let client = broker.kafka().connect_timeout(within).request_timeout(within);
        let client = client.connect().await.unwrap();
        let consumer = client.consumer("billing").build().await.unwrap();
        let _cached = metadata(&consumer, "orders").await.unwrap();
        for (topic, expected) in [("orders", true), ("uncached", false)] {
            let found = has_leader(&consumer, topic, 0).now_or_never();
            assert_eq!(found.map(Result::unwrap), Some(expected), "{topic}");
        }
    }
}
