//! Where a member resumes a partition, and how a subscription stops when unread messages are gone.
//!
//! The offset in the service's database has precedence over that of the consumer group. A group without any
//! offsets follows the option `start`, and a partition that was added later begins at zero.
//!
//! A log that was truncated and has grown again has other records at the same offsets, with a later leader
//! epoch. So the group's offsets and the database have the latest epoch that was read, and the broker
//! validates the offset against it when a member resumes.
//!
//! When an offset is out of range, or the log was truncated, the member commits it with a *stop flag* as
//! metadata, and leaves the group. The flag outlasts restarts, and a truncated log that grows past the offset
//! again. No member joins a group with a flag, so the group becomes empty, and an operator can reset its
//! offsets, which erases the flag. The stored offset is replaced by [`STOPPED`], so that the operator's
//! choice counts.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use unanimo_messages::broker::{Failure, error_chain, unread_messages_lost};
use unanimo_messages::{BoxError, OffsetStore};

use crate::KafkaOptions;
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::failure::{code, is_rebalance, topic_failure};
use crate::member::GroupConsumer;
use crate::native::Description;
use crate::progress::{Cursor, NO_EPOCH, Position};
use crate::start::Origin;

/// Begins the metadata of a stop flag. The cause follows.
const STOP_FLAG: &str = "unanimo stopped: ";

/// Begins the metadata of any other offset. The ids of the cluster and of the topic follow, and the epoch and
/// the layout of its [`Cursor`].
const NOTE: &str = "unanimo";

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
    pub(crate) origin: Origin,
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
            origin: Origin::default(),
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

    /// The operator's command that moves the group. `partitions` is empty for all, or such as `:1,2`.
    pub(crate) fn reset_command(&self, partitions: &str, target: &str) -> String {
        let Self {
            options,
            topic,
            group,
            ..
        } = self;
        format!(
            "kafka-consumer-groups.sh --bootstrap-server {} --group {group} --topic {topic}{partitions} --reset-offsets {target} --execute",
            options.servers.replace(char::is_whitespace, "")
        )
    }

    fn unflagged(&self) -> MutexGuard<'_, Option<Loss>> {
        self.unflagged.lock()
    }
}

/// The offsets of a subscription, in Kafka and in the service's database.
pub(crate) struct Offsets<'a> {
    pub(crate) subscription: &'a Subscription,
    pub(crate) consumer: &'a Client<GroupConsumer>,
    pub(crate) topic: Description,
    /// The id of the cluster.
    pub(crate) cluster: String,
}

/// An offset of the group.
#[derive(Clone, Copy)]
struct Committed {
    cursor: Cursor,
    /// Whether it lacks a [`NOTE`], as if an operator or a mirror has set it.
    is_foreign: bool,
}

impl Offsets<'_> {
    /// Refuses a subscription that is stopped, or could reprocess messages. Called before the member joins,
    /// because each join causes a rebalance. Chooses the first offsets of a new group, so that it also
    /// receives the messages that are published while it forms.
    pub(crate) async fn check(&self) -> Result<(), Failure> {
        if self.committed().await?.is_empty() {
            return self.first_offsets().await.map(drop);
        }
        // While the database is unavailable, the member could not resume its partitions.
        self.has_stored(0..1).await.map(drop)
    }

    /// Where these partitions resume.
    pub(crate) async fn resume(&self, partitions: &[i32]) -> Result<Vec<Cursor>, Failure> {
        let unflagged = self.subscription.unflagged().clone();
        if let Some(loss) = unflagged {
            return Err(self.flag(loss).await);
        }
        let mut committed = self.committed().await?;
        if committed.is_empty() {
            // Commits all partitions, or another member would take its own for added ones.
            let first = self.first_offsets().await?.into_iter();
            let first: Vec<Cursor> = first.map(|position| self.cursor(position)).collect();
            if !self.commit_cursors(&first).await? {
                // The group rebalances, so this assignment ends anyway.
                return Ok(Vec::new());
            }
            let own = |cursor: Cursor| {
                (
                    cursor.partition,
                    Committed {
                        cursor,
                        is_foreign: false,
                    },
                )
            };
            committed.extend(first.into_iter().map(own));
        }
        let mut cursors = Vec::new();
        for &partition in partitions {
            let own = committed.get(&partition).copied();
            let mut cursor = own.map_or(self.cursor((partition, 0)), |own| own.cursor);
            if own.is_none() && !committed.is_empty() {
                // The partition was added, so its first record waits.
                cursor.layout = 0;
            }
            if let Some(store) = &self.subscription.store {
                cursor = self.resume_stored(store, cursor, own).await?;
            }
            cursors.push(cursor);
        }
        if let Some(store) = &self.subscription.store
            && !store.has(&self.count_log()).await.map_err(unavailable)?
        {
            self.store(&self.count_log(), self.topic.partitions.into())
                .await?;
        }
        // Outlasts the topic, for `first_offsets`.
        self.store(&self.subscription.topic, 0).await?;
        Ok(cursors)
    }

    /// Replaces the group's cursor by the stored one, or stores it if there is none.
    async fn resume_stored(
        &self,
        store: &OffsetStore,
        mut cursor: Cursor,
        committed: Option<Committed>,
    ) -> Result<Cursor, Failure> {
        let partition = cursor.partition;
        let (log, epochs) = (self.log(partition), self.epoch_log(partition));
        let stored = store.resume_at(&log).await.map_err(unavailable)?;
        match stored {
            Some(STOPPED) => {}
            // Only the group has the layout, and it is not that of an earlier offset.
            Some(offset) if committed.is_none() || offset < cursor.offset => cursor.layout = 0,
            // The database was restored to before the partition was added, and lacks all its effects.
            None if committed.is_none_or(|own| !own.is_foreign)
                && self.is_added(store, partition).await? =>
            {
                cursor = Cursor {
                    layout: 0,
                    ..self.cursor((partition, 0))
                };
            }
            Some(_) | None => {}
        }
        match (stored, committed) {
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
                store
                    .reset(&epochs, cursor.epoch.into())
                    .await
                    .map_err(unavailable)?;
                store.reset(&log, cursor.offset).await.map_err(unavailable)?;
                Ok(cursor)
            }
            // A member that commits no epoch stores none either, so the stored one may be outdated.
            (Some(offset), Some(Committed { is_foreign: true, .. })) => {
                store.reset(&epochs, NO_EPOCH.into()).await.map_err(unavailable)?;
                Ok(Cursor { offset, ..cursor })
            }
            (Some(offset), _) => {
                let stored = store.resume_at(&epochs).await.map_err(unavailable)?;
                let epoch = stored.and_then(|epoch| epoch.try_into().ok()).unwrap_or(NO_EPOCH);
                Ok(Cursor {
                    offset,
                    epoch,
                    ..cursor
                })
            }
        }
    }

    /// Whether a partition was added after the database had received its first offsets of this topic.
    async fn is_added(&self, store: &OffsetStore, partition: i32) -> Result<bool, Failure> {
        let count = store
            .read_checkpoint(&self.count_log())
            .await
            .map_err(unavailable)?;
        Ok(count.is_some_and(|count| count <= partition.into()))
    }

    /// The offsets before which all messages are acknowledged, by partition. After a restore the group's
    /// offset is too high until the partition's member has committed, so the stored one counts, too.
    pub(crate) async fn acknowledged(&self) -> Result<BTreeMap<i32, i64>, Failure> {
        let mut offsets = BTreeMap::new();
        for (partition, committed) in self.committed().await? {
            let mut offset = committed.cursor.offset;
            if let Some(store) = &self.subscription.store {
                let stored = store.read_checkpoint(&self.log(partition)).await;
                offset = offset.min(stored.map_err(unavailable)?.unwrap_or(0));
            }
            offsets.insert(partition, offset);
        }
        Ok(offsets)
    }

    /// Stores the leader epoch of a partition's latest record, before any offset that covers this record.
    pub(crate) async fn store_epoch(&self, partition: i32, epoch: i32) -> Result<(), Failure> {
        self.store(&self.epoch_log(partition), epoch.into()).await
    }

    /// Raises a number in the service's database, if the subscription has one.
    async fn store(&self, log: &str, number: i64) -> Result<(), Failure> {
        match &self.subscription.store {
            Some(store) if !store.checkpoint(log, number).await => {
                Err(unavailable("a checkpoint has failed".into()))
            }
            _ => Ok(()),
        }
    }

    /// Records that all messages before these cursors are acknowledged. Returns the cursors that the database
    /// and the group have stored.
    pub(crate) async fn checkpoint(&self, mut cursors: Vec<Cursor>) -> Result<Vec<Cursor>, Failure> {
        if let Some(store) = &self.subscription.store {
            let mut stored = 0;
            // Stops at the first failure, because the other partitions use the same database.
            while let Some(cursor) = cursors.get(stored)
                && store.checkpoint(&self.log(cursor.partition), cursor.offset).await
            {
                stored += 1;
            }
            cursors.truncate(stored);
        }
        if !self.commit_cursors(&cursors).await? {
            cursors.clear();
        }
        Ok(cursors)
    }

    /// For each other partition, the offset after the records that are older than this time.
    pub(crate) async fn older_than(&self, time_ms: i64, except: i32) -> Result<Vec<Position>, Failure> {
        let mut offsets = Vec::new();
        for partition in (0..self.topic.partitions).filter(|partition| *partition != except) {
            // The end comes first, so that it includes no record that the search has missed.
            let (_, end) = self.watermarks(partition).await?;
            let query = self.subscription.list(&[(partition, time_ms)]);
            let found = self.consumer.call(move |consumer, _| {
                let list = consumer
                    .offsets_for_times(query.clone(), REQUEST_TIMEOUT)
                    .map_err(code)?;
                let entries = list.elements();
                let entry = entries.first().ok_or(Code::UnknownPartition)?;
                entry.error().map_err(code).map(|()| entry.offset())
            });
            match found.await.map_err(|code| self.subscription.failure(code))? {
                Offset::Offset(offset) => offsets.push((partition, offset)),
                _ => offsets.push((partition, end)),
            }
        }
        Ok(offsets)
    }

    /// Stops the subscription after the client has found one of these positions invalid. It does not say
    /// which.
    pub(crate) async fn stop(&self, positions: Vec<Position>) -> Failure {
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
                Ok(_) => continue,
                // The next membership finds the position invalid again.
                Err(failure) => return failure,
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
        let flag = format!("{STOP_FLAG}{}", loss.cause);
        match self.commit(&loss.positions, std::iter::repeat(flag)).await {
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
        let Subscription { topic, store, .. } = self.subscription;
        let mut partitions = Vec::new();
        for (partition, _) in loss.positions {
            if let Some(store) = store
                && let Err(error) = store.reset(&self.log(partition), STOPPED).await
            {
                return unavailable(error);
            }
            partitions.push(partition.to_string());
        }
        let partitions = format!(":{}", partitions.join(","));
        let command = self.subscription.reset_command(&partitions, "--to-earliest");
        unread_messages_lost(topic, &loss.cause, &command)
    }

    /// The name of a partition in the database. It includes the topic's id, because offsets restart at zero
    /// in a recreated topic, and differ in a mirror on another cluster.
    pub(crate) fn log(&self, partition: i32) -> String {
        format!("{}/{:032x}/{partition}", self.subscription.topic, self.topic.id)
    }

    /// The name under which the database has a partition's leader epoch, in the place of an offset.
    fn epoch_log(&self, partition: i32) -> String {
        format!("{}/epoch", self.log(partition))
    }

    /// The name under which the database has the number of partitions with which it has begun.
    fn count_log(&self) -> String {
        format!("{}/{:032x}/partitions", self.subscription.topic, self.topic.id)
    }

    /// A cursor before which nothing is known to have been read.
    fn cursor(&self, (partition, offset): Position) -> Cursor {
        Cursor {
            partition,
            offset,
            epoch: NO_EPOCH,
            layout: self.topic.partitions,
        }
    }

    /// Reads the metadata of an offset. None if a member has committed it for an earlier topic of this name,
    /// before it noticed the change. A mirror copies the metadata, too, but translates the offset.
    fn parse(&self, position: Position, metadata: &str) -> Option<Committed> {
        let cursor = self.cursor(position);
        if let [NOTE, cluster, id, epoch, layout] = metadata.split(' ').collect::<Vec<_>>()[..]
            && cluster == self.cluster
            && let (Ok(id), Ok(epoch), Ok(layout)) =
                (u128::from_str_radix(id, 16), epoch.parse(), layout.parse())
        {
            let cursor = Cursor {
                epoch,
                layout,
                ..cursor
            };
            // Brokers before Kafka 2.8 report no id, so an upgrade changes it.
            let is_same_topic = id == self.topic.id || id == 0 || self.topic.id == 0;
            return is_same_topic.then_some(Committed {
                cursor,
                is_foreign: false,
            });
        }
        Some(Committed {
            cursor,
            is_foreign: true,
        })
    }

    /// The group's offsets, by partition. Fails if one has a stop flag.
    async fn committed(&self) -> Result<BTreeMap<i32, Committed>, Failure> {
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
                    offsets.push(((entry.partition(), offset), entry.metadata().to_owned()));
                }
            }
            Ok(offsets)
        });
        let fetched = fetched.await.map_err(|code| self.subscription.failure(code))?;
        if !fetched.is_empty() {
            self.subscription.origin.note_subscribed();
        }
        let flags = fetched
            .iter()
            .filter_map(|(position, metadata)| Some((*position, metadata.strip_prefix(STOP_FLAG)?)));
        let (positions, causes): (Vec<Position>, Vec<&str>) = flags.unzip();
        if let Some(cause) = causes.first().map(ToString::to_string) {
            return Err(self.stopped(Loss { positions, cause }).await);
        }
        let parsed = fetched
            .iter()
            .filter_map(|(position, metadata)| self.parse(*position, metadata));
        Ok(parsed
            .map(|committed| (committed.cursor.partition, committed))
            .collect())
    }

    async fn commit_cursors(&self, cursors: &[Cursor]) -> Result<bool, Failure> {
        let (cluster, id) = (&self.cluster, self.topic.id);
        let note = |Cursor { epoch, layout, .. }: &Cursor| {
            // A producer may have copied the header from a larger topic, which would hide a later growth.
            let layout = self.topic.partitions.min(*layout);
            format!("{NOTE} {cluster} {id:032x} {epoch} {layout}")
        };
        let notes: Vec<String> = cursors.iter().map(note).collect();
        let offsets: Vec<Position> = cursors.iter().map(Cursor::position).collect();
        self.commit(&offsets, notes).await
    }

    /// Commits offsets to the group, each with its metadata. Returns false if it is rebalancing.
    async fn commit(
        &self,
        offsets: &[Position],
        metadata: impl IntoIterator<Item = String>,
    ) -> Result<bool, Failure> {
        if offsets.is_empty() {
            return Ok(true);
        }
        let list = self.subscription.list(offsets);
        for (mut entry, metadata) in list.elements().into_iter().zip(metadata) {
            entry.set_metadata(metadata);
        }
        match self
            .consumer
            .call(move |consumer, _| consumer.commit(&list, CommitMode::Sync).map_err(code))
            .await
        {
            Ok(()) => {
                self.subscription.origin.note_subscribed();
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
            topic, store, origin, ..
        } = self.subscription;
        if self.has_stored(0..self.topic.partitions).await? {
            return Ok(Vec::new());
        }
        if let Some(store) = store
            && store.has(topic).await.map_err(unavailable)?
        {
            origin.note_subscribed();
        }
        let mut watermarks = Vec::new();
        for partition in 0..self.topic.partitions {
            watermarks.push(self.watermarks(partition).await?);
        }
        origin.choose(self.subscription, self.topic.id, &watermarks)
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
