//! The membership in a consumer group, from joining to leaving.
//!
//! librdkafka joins, sends heartbeats and fetches. It reports each rebalance in a callback, and waits until
//! the member has answered with its positions. The callback only forwards the event, because the answer needs
//! the service's database.

use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::config::FromClientConfigAndContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, StreamConsumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::select;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use unanimo_messages::broker::{DeliverySender, Failure};
use unanimo_messages::{Delivery, Message};

use crate::client::{Client, Context, REQUEST_TIMEOUT};
use crate::failure::code;
use crate::native::{self, Description};
use crate::offsets::{Offsets, Subscription};
use crate::progress::{Cursor, Hold, KafkaReceipt, NO_EPOCH, Position, Progress, Until};
use crate::record;
use crate::topic::{check_id, check_name};

/// Interval at which a member checks that the brokers answer, and that its topic is unchanged.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval of offset commits. After a crash, messages acknowledged since the last commit are redelivered.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout of the last commit before the partitions go to another member, which otherwise receives
/// acknowledged messages again.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum interval of heartbeats. A new member waits until all others have rejoined, and they learn of the
/// rebalance from the reply to a heartbeat.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// librdkafka's maximum session timeout, and its default for `max.poll.interval.ms`, which must not be
/// shorter than the session timeout.
const MAX_SESSION: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_secs(300);

const CONSUMER: [(&str, &str); 11] = [
    // In the newer protocol the brokers choose the session timeout. With this assignor a rebalance revokes
    // all partitions.
    ("group.protocol", "classic"),
    ("partition.assignment.strategy", "range"),
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    ("auto.offset.reset", "error"),
    ("isolation.level", "read_committed"),
    // A broker sends batches from its disk unchecked, and librdkafka by default delivers a corrupt one.
    ("check.crcs", "true"),
    // Bounds the memory for fetched records. With a full queue the client would otherwise rest for a second.
    ("queued.max.messages.kbytes", "8192"),
    ("queued.min.messages", "10000"),
    ("fetch.queue.backoff.ms", "10"),
    // Other requests to a broker wait behind its open fetch.
    ("fetch.wait.max.ms", "100"),
];

/// Each consumer keeps a clone until it has left its group, so the channel closes when all have left.
pub(crate) type Membership = mpsc::Sender<Infallible>;

enum Rebalance {
    Assign(Vec<i32>),
    Revoke,
}

pub(crate) struct Group {
    /// Holds at most one event, because the client waits for its answer.
    rebalances: mpsc::UnboundedSender<Rebalance>,
    _membership: Membership,
}

impl ConsumerContext for Context<Group> {
    fn rebalance(&self, consumer: &BaseConsumer<Self>, event: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let rebalance = match event {
            RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS => {
                Rebalance::Assign(list.elements().iter().map(|entry| entry.partition()).collect())
            }
            _ => Rebalance::Revoke,
        };
        if self.extension.rebalances.send(rebalance).is_err() {
            release(consumer);
        }
    }
}

/// Answers a rebalance of either kind for a member that has ended. Without an answer the consumer would never
/// close.
fn release(consumer: &impl Consumer<Context<Group>>) {
    let _ = consumer.assign(&TopicPartitionList::new());
    let _ = consumer.unassign();
}

/// A consumer that leaves its group when it is dropped, even in the middle of a rebalance.
pub(crate) struct GroupConsumer(StreamConsumer<Context<Group>>);

impl FromClientConfigAndContext<Context<Group>> for GroupConsumer {
    fn from_config_and_context(config: &ClientConfig, context: Context<Group>) -> KafkaResult<Self> {
        config.create_with_context(context).map(Self)
    }
}

impl Deref for GroupConsumer {
    type Target = StreamConsumer<Context<Group>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        release(&self.0);
    }
}

/// Joins the group, and delivers messages until an error occurs or the subscriber is dropped. Then leaves the
/// group.
pub(crate) async fn follow(
    subscription: &Subscription,
    membership: Membership,
    deliveries: &DeliverySender<KafkaReceipt>,
) -> Result<(), Failure> {
    check_name(&subscription.topic)?;
    let (sender, rebalances) = mpsc::unbounded_channel();
    let consumer = connect(
        subscription,
        Group {
            rebalances: sender,
            _membership: membership,
        },
    )
    .await?;
    // Declared after the consumer, so that it is closed first, and the callback answers the last rebalance
    // itself.
    let mut rebalances = rebalances;
    let checking = async {
        let topic = describe(&consumer, subscription).await?;
        consumer.health.recover();
        if subscription.store.is_some() {
            check_id(&subscription.topic, topic.id)?;
        }
        let cluster = consumer.call(|consumer, _| {
            let id = consumer.client().fetch_cluster_id(REQUEST_TIMEOUT);
            id.ok_or(Code::OperationTimedOut)
        });
        let offsets = Offsets {
            subscription,
            consumer: &consumer,
            topic,
            cluster: cluster.await.map_err(|code| subscription.failure(code))?,
        };
        offsets.check().await?;
        Ok(offsets)
    };
    let offsets = select! {
        checked = consumer.health.guard(checking) => checked.and_then(|checked| checked)?,
        never = serve_callbacks(&consumer) => match never {},
        () = deliveries.closed() => return Ok(()),
    };
    consumer
        .subscribe(&[&subscription.topic])
        .map_err(|error| subscription.failure(code(error)))?;
    let member = Member {
        offsets,
        progress: Arc::default(),
        deliveries,
    };
    select! {
        ended = member.read(&mut rebalances) => ended.map(|never| match never {}),
        ended = member.watch_topic() => ended.map(|never| match never {}),
        never = member.resolve_holds() => match never {},
        () = deliveries.closed() => {
            member.hand_over().await;
            Ok(())
        }
    }
}

async fn connect(subscription: &Subscription, group: Group) -> Result<Client<GroupConsumer>, Failure> {
    // The brokers refuse a value beyond their own, narrower limits.
    let session = subscription
        .options
        .redeliver_after
        .clamp(Duration::from_secs(1), MAX_SESSION);
    let [session, heartbeat, poll] = [
        session,
        (session / 5).min(MAX_HEARTBEAT_INTERVAL),
        session.max(POLL_INTERVAL),
    ]
    .map(|time| time.as_millis().to_string());
    let own: [(&str, &str); 4] = [
        ("group.id", subscription.group.as_str()),
        ("session.timeout.ms", &session),
        ("heartbeat.interval.ms", &heartbeat),
        ("max.poll.interval.ms", &poll),
    ];
    Client::new(&subscription.options, &[&CONSUMER[..], &own].concat(), group).await
}

/// Polls a consumer that has no subscription yet. It asks for its token, and reports errors, only while it is
/// polled.
async fn serve_callbacks(consumer: &GroupConsumer) -> Infallible {
    loop {
        drop(consumer.recv().await);
    }
}

async fn describe(
    consumer: &Client<GroupConsumer>,
    subscription: &Subscription,
) -> Result<Description, Failure> {
    let topic = subscription.topic.clone();
    let described = consumer
        .call(move |consumer, is_awaited| native::describe_topic(consumer.client(), &topic, is_awaited));
    described.await.map_err(|code| {
        if code == Code::UnknownTopicOrPartition {
            subscription.origin.note_missing_topic();
        }
        subscription.failure(code)
    })
}

struct Member<'a> {
    offsets: Offsets<'a>,
    progress: Arc<Progress>,
    deliveries: &'a DeliverySender<KafkaReceipt>,
}

impl Member<'_> {
    async fn read(&self, rebalances: &mut mpsc::UnboundedReceiver<Rebalance>) -> Result<Infallible, Failure> {
        let Offsets {
            subscription,
            consumer,
            ..
        } = self.offsets;
        let room = || self.progress.outstanding.room(subscription.options.prefetch);
        let (mut next_commit, mut is_paused) = (Instant::now() + COMMIT_INTERVAL, false);
        loop {
            if Instant::now() >= next_commit {
                self.commit().await?;
                self.seek(self.progress.rewind()).await?;
                self.release_holds().await?;
                next_commit = Instant::now() + COMMIT_INTERVAL;
            }
            // A member without room has to poll nevertheless, or it would delay a rebalance. A pause
            // discards the fetched records, so it begins only after a wait.
            if !is_paused && timeout(COMMIT_INTERVAL, room()).await.is_err() {
                is_paused = true;
                self.set_paused(true).await?;
            }
            select! {
                biased;
                Some(rebalance) = rebalances.recv() => {
                    if std::mem::take(&mut is_paused) {
                        self.set_paused(false).await?;
                    }
                    self.rebalance(rebalance).await?;
                }
                _ = room(), if is_paused => {
                    is_paused = false;
                    self.set_paused(false).await?;
                }
                received = consumer.recv() => match received {
                    Ok(record) => self.deliver(record).await?,
                    Err(error) => self.judge(error).await?,
                },
                () = sleep_until(next_commit) => {}
            }
        }
    }

    async fn deliver(&self, record: BorrowedMessage<'_>) -> Result<(), Failure> {
        let (partition, layout) = (record.partition(), record::layout(&record));
        self.note_epoch(partition, native::record_epoch(&record)).await?;
        if self.progress.needs_hold(partition, layout) {
            let topic = &self.offsets.subscription.topic;
            tracing::info!(
                topic,
                partition,
                "partitions were added; waiting for the older messages of the others"
            );
            let until = Until::Time(record.timestamp().to_millis().unwrap_or(0).max(0));
            self.progress
                .hold((partition, record.offset()), Hold { layout, until });
        }
        let delivery = self.delivery(&record);
        drop(record);
        if let Some(delivery) = delivery {
            // An error means that the subscriber was dropped, which ends this task.
            drop(self.deliveries.send(Ok(delivery)).await);
        }
        Ok(())
    }

    async fn note_epoch(&self, partition: i32, epoch: i32) -> Result<(), Failure> {
        if self.progress.is_new_epoch(partition, epoch) {
            self.offsets.store_epoch(partition, epoch).await?;
            self.progress.set_epoch(partition, epoch);
        }
        Ok(())
    }

    /// Looks up the offsets for which holds wait. That needs the leaders of all partitions, so it runs beside
    /// the reading, and a failure only prolongs the hold.
    async fn resolve_holds(&self) -> Infallible {
        loop {
            sleep(COMMIT_INTERVAL).await;
            for (partition, time_ms) in self.progress.unresolved_holds() {
                match self.offsets.older_than(time_ms, partition).await {
                    Ok(offsets) => self.progress.resolve_hold(partition, time_ms, offsets),
                    Err(error) => {
                        let topic = &self.offsets.subscription.topic;
                        tracing::warn!(
                            topic,
                            partition,
                            %error,
                            "cannot find the older messages of the other partitions; retrying"
                        );
                        sleep(CHECK_INTERVAL).await;
                    }
                }
            }
        }
    }

    async fn release_holds(&self) -> Result<(), Failure> {
        if !self.progress.has_hold() {
            return Ok(());
        }
        let acknowledged = self.offsets.acknowledged().await?;
        let is_reached = |(partition, offset): &Position| acknowledged.get(partition).unwrap_or(&0) >= offset;
        self.seek(self.progress.release(is_reached)).await
    }

    /// None if the message is redelivered while a handler works on it, or its partition is held.
    fn delivery(&self, record: &BorrowedMessage<'_>) -> Option<Delivery<KafkaReceipt>> {
        let (partition, offset) = (record.partition(), record.offset());
        let (receipt, from) = self.progress.deliver((partition, offset), record.payload_len())?;
        let store = self.offsets.subscription.store.as_ref();
        let offset = store.map(|store| store.offset(&self.offsets.log(partition), from, offset));
        let message = record::read(record).map(|message| Message { offset, ..message });
        Some(Delivery { message, receipt })
    }

    /// Fails unless the client recovers from this error by itself.
    async fn judge(&self, error: KafkaError) -> Result<(), Failure> {
        match code(error) {
            // `watch_topic` notices if no broker answers for long.
            Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::Resolve
            | Code::OperationTimedOut
            | Code::PollExceeded => Ok(()),
            code @ (Code::Authentication | Code::SSL | Code::Fatal) => Err(self
                .offsets
                .consumer
                .health
                .failure()
                .unwrap_or_else(|| self.offsets.subscription.failure(code))),
            Code::AutoOffsetReset | Code::LogTruncation => {
                // In a recreated topic the positions mean nothing.
                self.check_topic().await?;
                Err(self.offsets.stop(self.progress.positions()).await)
            }
            code => Err(self.offsets.subscription.failure(code)),
        }
    }

    async fn rebalance(&self, rebalance: Rebalance) -> Result<(), Failure> {
        let Offsets {
            subscription,
            consumer,
            ..
        } = self.offsets;
        let failure = |error| subscription.failure(code(error));
        match rebalance {
            Rebalance::Assign(partitions) => {
                // The group's offsets were fetched only for the partitions that this member knows.
                if partitions
                    .iter()
                    .any(|partition| *partition >= self.offsets.topic.partitions)
                {
                    return Err(changed(&subscription.topic, "has new partitions"));
                }
                let mut cursors = self.offsets.resume(&partitions).await?;
                self.progress.assign(&cursors);
                consumer
                    .assign(&subscription.list(&self.progress.positions()))
                    .map_err(failure)?;
                // The client validates the epoch of a seek, but not that of an assignment.
                cursors.retain(|cursor| cursor.epoch != NO_EPOCH);
                self.seek(cursors).await
            }
            Rebalance::Revoke => {
                if !consumer.assignment_lost() {
                    self.hand_over().await;
                }
                self.progress.assign(&[]);
                consumer.unassign().map_err(failure)
            }
        }
    }

    async fn hand_over(&self) {
        if !matches!(timeout(HANDOVER_TIMEOUT, self.commit()).await, Ok(Ok(()))) {
            tracing::debug!(
                topic = self.offsets.subscription.topic,
                "cannot commit the final offsets; messages will be redelivered"
            );
        }
    }

    /// Commits the acknowledged offsets, if there are new ones.
    async fn commit(&self) -> Result<(), Failure> {
        let list = self.offsets.consumer.position().unwrap_or_default();
        let entries = list.elements().into_iter();
        let positions: Vec<_> = entries.map(|entry| (entry.partition(), entry.offset())).collect();
        for ((partition, offset), epoch) in positions.into_iter().zip(native::epochs(&list)) {
            if let Offset::Offset(offset) = offset {
                self.note_epoch(partition, epoch).await?;
                self.progress.skip_to((partition, offset));
            }
        }
        let committed = self.offsets.checkpoint(self.progress.to_commit()).await?;
        self.progress.record_committed(&committed);
        Ok(())
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), Failure> {
        let Offsets {
            subscription,
            consumer,
            ..
        } = self.offsets;
        let assigned = subscription.list(&self.progress.positions());
        let changed = if is_paused {
            consumer.pause(&assigned)
        } else {
            // A pause cancels a seek after which no record has arrived.
            self.seek(self.progress.seeks()).await?;
            self.check_fetching(assigned.clone()).await?;
            consumer.resume(&assigned)
        };
        changed.map_err(|error| subscription.failure(code(error)))
    }

    /// Fails if the client has given up one of these paused partitions. It does so at an offset that is out
    /// of range, and a pause discards that error with the fetched records. The next membership receives the
    /// error again.
    async fn check_fetching(&self, mut paused: TopicPartitionList) -> Result<(), Failure> {
        let Offsets {
            subscription,
            consumer,
            ..
        } = self.offsets;
        if paused.count() == 0 {
            return Ok(());
        }
        // The client refuses this seek and keeps its position, but answers `State` only for a partition that
        // it does not fetch.
        paused
            .set_all_offsets(Offset::Stored)
            .map_err(|error| subscription.failure(code(error)))?;
        let has_given_up = consumer.call(move |consumer, _| {
            let answers = consumer
                .seek_partitions(paused.clone(), REQUEST_TIMEOUT)
                .map_err(code)?;
            let entries = answers.elements();
            Ok(entries
                .iter()
                .any(|entry| entry.error().map_err(code) == Err(Code::State)))
        });
        match has_given_up.await.map_err(|code| subscription.failure(code))? {
            true => Err(changed(
                &subscription.topic,
                "has a partition whose offset may be out of range",
            )),
            false => Ok(()),
        }
    }

    /// The client reports an invalid position if the log has a later epoch before a cursor.
    async fn seek(&self, cursors: Vec<Cursor>) -> Result<(), Failure> {
        let Offsets {
            subscription,
            consumer,
            ..
        } = self.offsets;
        if cursors.is_empty() {
            return Ok(());
        }
        let positions: Vec<Position> = cursors.iter().map(Cursor::position).collect();
        let mut list = subscription.list(&positions);
        native::set_epochs(&mut list, cursors.iter().map(|cursor| cursor.epoch));
        let sought = consumer.call(move |consumer, _| {
            let answers = consumer
                .seek_partitions(list.clone(), REQUEST_TIMEOUT)
                .map_err(code)?;
            let entries = answers.elements();
            entries.iter().try_for_each(|entry| entry.error().map_err(code))
        });
        sought.await.map_err(|code| subscription.failure(code))
    }

    async fn watch_topic(&self) -> Result<Infallible, Failure> {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check_topic().await?;
        }
    }

    /// Fails if no broker answers, or the topic was deleted, recreated or extended, so that the subscriber
    /// joins again.
    async fn check_topic(&self) -> Result<(), Failure> {
        let Offsets {
            subscription,
            consumer,
            topic,
            ..
        } = self.offsets;
        let current = describe(consumer, subscription).await?;
        if current.id != topic.id {
            Err(changed(&subscription.topic, "was recreated"))
        } else if current.partitions > topic.partitions {
            Err(changed(&subscription.topic, "has new partitions"))
        } else {
            Ok(())
        }
    }
}

fn changed(topic: &str, change: &str) -> Failure {
    Failure::Unavailable(format!(
        "the topic {topic} {change}; rejoining the consumer group"
    ))
}
