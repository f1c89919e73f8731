//! Publishes messages to topics.
//!
//! A broker accepts or refuses a whole batch, and does not always say which record is at fault. So each
//! message of a refused batch is sent again alone, by a second producer that does not batch, and only that
//! verdict counts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{FutureProducer, Producer as _};
use unanimo_messages::broker::{Failure, Link, Session, TopicLinks};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::client::{Client, Context, REQUEST_TIMEOUT};
use crate::failure::{code, topic_failure};
use crate::layout::Layouts;
use crate::topic::{check_name, check_settings};
use crate::{KafkaOptions, native, record};

const MIN_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

const PRODUCER: [(&str, &str); 5] = [
    ("acks", "all"),
    // A relay sends the next message of a key after the confirmation of the previous one, so waiting for a
    // batch would only add latency.
    ("linger.ms", "0"),
    // High enough that the topic's own limit decides which messages are too large. Brokers close the
    // connection at a request of 100 MiB.
    ("message.max.bytes", "100000000"),
    // 2 GiB are enough for the 256 messages that a relay sends at once.
    ("queue.buffering.max.kbytes", "2097152"),
    // The producer that does not batch notices new partitions only in this way.
    ("topic.metadata.refresh.interval.ms", "60000"),
];

/// If the client retries a batch because the reply was lost, the broker stores it once.
const BATCHING: (&str, &str) = ("enable.idempotence", "true");

/// Not idempotent, because then each refusal would pause the producer for a new epoch. The inbox detects the
/// duplicate of a retry.
const SINGLY: (&str, &str) = ("batch.num.messages", "1");

/// Publishes each message to the Kafka topic that it names. Messages with the same key go to one partition,
/// in order.
#[derive(Debug)]
pub struct KafkaPublisher {
    options: KafkaOptions,
    batching: Link<Connection>,
    singly: Link<Connection>,
    layouts: Layouts,
}

#[derive(Clone)]
struct Connection {
    producer: Arc<Client<FutureProducer<Context<()>>>>,
    topics: Arc<TopicLinks<SafeTopic>>,
}

/// The result of a topic's check, which lasts as long as the connection.
#[derive(Clone)]
struct SafeTopic;

impl Session for SafeTopic {
    fn is_open(&self) -> bool {
        true
    }
}

impl Session for Connection {
    fn is_open(&self) -> bool {
        self.producer.health.failure().is_none()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl Connection {
    async fn open(options: &KafkaOptions, mode: (&str, &str)) -> Result<Self, Failure> {
        let timeout = options
            .confirm_timeout
            .clamp(MIN_TIMEOUT, MAX_TIMEOUT)
            .as_millis()
            .to_string();
        let settings = [&PRODUCER[..], &[mode, ("message.timeout.ms", &timeout)]].concat();
        Ok(Self {
            producer: Arc::new(Client::new(options, &settings, ()).await?),
            topics: Arc::default(),
        })
    }

    async fn check(&self, topic: &str) -> Result<SafeTopic, Failure> {
        let (producer, name) = (&self.producer, topic.to_owned());
        let described = producer.call(move |producer, is_awaited| {
            let description = native::describe_topic(producer.client(), &name, is_awaited)?;
            Ok((
                description,
                native::topic_settings(producer.client(), &name, is_awaited),
            ))
        });
        let described = producer.health.guard(described).await?;
        let (description, settings) = described.map_err(|code| topic_failure(code, topic))?;
        producer.health.recover();
        check_settings(topic, description, settings).map(|()| SafeTopic)
    }

    /// The number of a topic's partitions. The request also makes them known to the producer.
    async fn partitions(&self, topic: &str) -> Result<i32, Failure> {
        let name = topic.to_owned();
        let counted = self.producer.call(move |producer, _| {
            let metadata = producer
                .client()
                .fetch_metadata(Some(&name), REQUEST_TIMEOUT)
                .map_err(code)?;
            let found = metadata.topics().first().ok_or(Code::UnknownTopicOrPartition)?;
            match found.error() {
                Some(error) => Err(error.into()),
                None => Ok(found.partitions().len() as i32),
            }
        });
        self.producer.health.guard(counted).await?.map_err(|code| {
            self.topics.forget(topic);
            topic_failure(code, topic)
        })
    }

    /// Returns the broker's verdict, unless the connection fails first.
    async fn send(&self, message: &Message, partitions: i32) -> Result<Result<(), Code>, Failure> {
        let sending = self
            .producer
            .send(record::write(message, partitions), Duration::ZERO);
        let sent = self.producer.health.guard(sending).await?;
        Ok(sent.map(drop).map_err(|(error, _)| code(error)))
    }
}

impl KafkaPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: KafkaOptions) -> Self {
        Self {
            options,
            batching: Link::default(),
            singly: Link::default(),
            layouts: Layouts::default(),
        }
    }

    /// Returns why the broker refuses this message, if it does. A failure concerns the whole topic.
    async fn send(&self, message: &Message) -> Result<Option<String>, Failure> {
        let topic = &message.topic;
        let connection = self
            .batching
            .session(Connection::open(&self.options, BATCHING))
            .await?;
        connection.topics.session(topic, connection.check(topic)).await?;
        let partitions = self.layouts.get(topic, connection.partitions(topic)).await?;
        let mut sent = connection.send(message, partitions).await?;
        if sent.is_err_and(|code| code == Code::InvalidDifferentRecord || refusal(code, topic).is_some()) {
            let singly = self
                .singly
                .session(Connection::open(&self.options, SINGLY))
                .await?;
            sent = singly.send(message, partitions).await?;
        }
        let Err(code) = sent else { return Ok(None) };
        refusal(code, topic).map(Some).ok_or_else(|| {
            // The topic may have been deleted, and its successor may have other settings.
            connection.topics.forget(topic);
            self.layouts.forget(topic);
            topic_failure(code, topic)
        })
    }
}

impl Publisher for KafkaPublisher {
    fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|failure| failure.to_string())
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        check_name(&message.topic)?;
        match self.send(message).await.map_err(Failure::into_retryable)? {
            Some(reason) => Err(PublishError::Refused { reason }),
            None => Ok(()),
        }
    }
}

/// The cause and the remedy, if this error blames the content of a batch.
fn refusal(code: Code, topic: &str) -> Option<String> {
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => Some(format!(
            "it is larger than the topic {topic} accepts: send a smaller message, or raise max.message.bytes of the topic"
        )),
        Code::InvalidRecord => Some(format!(
            "the topic {topic} rejects it as invalid (INVALID_RECORD), for example because it breaks the topic's schema, or lacks the key \
             that compaction needs: the broker's log has the cause"
        )),
        _ => None,
    }
}
