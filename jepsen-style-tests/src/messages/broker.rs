//! The message brokers: their servers, their queues, and the relay to each.

use std::path::Path;
use std::time::Duration;

use async_nats::jetstream;
use async_nats::jetstream::stream;
use aws_sdk_sqs::types::QueueAttributeName;
use clap::ValueEnum;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Connection, ConnectionProperties};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use unanimo_harness::{
    KafkaBroker, NatsServer, RabbitMqServer, RedisServer, SharedServer, SqsServer, target_tmp,
};
use unanimo_messages::{BoxError, Relay, RelayOptions};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher};
use unanimo_messages_nats::{NatsOptions, NatsPublisher};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher};
use unanimo_messages_redis::{RedisOptions, RedisPublisher};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher};

#[allow(clippy::unwrap_used)]
#[path = "../../../messages/kafka/tests/kafka/admin.rs"]
mod kafka;
#[path = "../../../messages/sqs/tests/sqs/client.rs"]
mod sqs;

/// The topic of the orders that the load sends. A distributed transaction handles each order.
pub(super) const ORDERS: &str = "orders";
/// The topic of the shipments that those distributed transactions send.
pub(super) const SHIPMENTS: &str = "shipments";

/// Partitions per Kafka topic: enough for both consumers.
const PARTITIONS: i32 = 8;

/// Settings with which a killed Kafka broker, and its groups, return before the next kills.
const KAFKA: [(&str, &str); 5] = [
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "3000"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.min.session.timeout.ms", "5000"),
    ("offsets.topic.num.partitions", "2"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Broker {
    Rabbitmq,
    /// With JetStream.
    Nats,
    /// With `appendfsync always`.
    Redis,
    /// Apache Kafka, as a single node.
    Kafka,
    /// MiniStack, which keeps its messages in memory.
    Sqs,
}

impl Broker {
    /// Starts a server with its queues in this folder, which must not exist, and returns its URL and itself.
    /// Blocks, and needs a runtime.
    pub(super) fn start(self, folder: &Path) -> Result<(String, SharedServer), BoxError> {
        let with_queues = |url: String| Handle::current().block_on(self.create_queues(&url)).map(|()| url);
        Ok(match self {
            Self::Rabbitmq => {
                let server = RabbitMqServer::start(folder)?;
                let url = with_queues(server.url())?;
                // The first kill may follow within seconds.
                server.sync_definitions()?;
                (url, server.into())
            }
            Self::Nats => {
                let server = NatsServer::start(folder, &[])?;
                (with_queues(server.url())?, server.into())
            }
            Self::Redis => {
                let server = RedisServer::start(folder, &[])?;
                (with_queues(server.url())?, server.into())
            }
            Self::Kafka => {
                let server = KafkaBroker::start(folder, &KAFKA)?;
                (with_queues(server.address())?, server.into())
            }
            Self::Sqs => {
                let server = SqsServer::start(folder, &target_tmp()?)?;
                (with_queues(server.address())?, server.into())
            }
        })
    }

    /// Creates a queue for each topic, as the operator of a broker does.
    async fn create_queues(self, url: &str) -> Result<(), BoxError> {
        let topics = [ORDERS, SHIPMENTS];
        match self {
            Self::Rabbitmq => {
                let connection = Connection::connect(url, ConnectionProperties::default()).await?;
                let channel = connection.create_channel().await?;
                let mut arguments = FieldTable::default();
                // Without this argument two consumers would share the messages of a key, which breaks per-key
                // ordering.
                arguments.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));
                for topic in topics {
                    let (options, arguments) = (QueueDeclareOptions::durable(), arguments.clone());
                    channel.queue_declare(topic.into(), options, arguments).await?;
                }
            }
            Self::Nats => {
                let jetstream = jetstream::new(async_nats::connect(url).await?);
                for topic in topics {
                    let config = stream::Config {
                        name: topic.to_owned(),
                        subjects: vec![topic.to_owned()],
                        ..stream::Config::default()
                    };
                    jetstream.create_stream(config).await?;
                }
            }
            // Redis creates a stream when its first message arrives.
            Self::Redis => {}
            Self::Kafka => {
                for topic in topics {
                    kafka::create_topic(url, topic, PARTITIONS, 1, &[]).await;
                }
            }
            Self::Sqs => {
                let client = sqs::client(url);
                for topic in topics {
                    let create = client.create_queue().queue_name(format!("{topic}.fifo"));
                    create
                        .attributes(QueueAttributeName::FifoQueue, "true")
                        .attributes(QueueAttributeName::MessageRetentionPeriod, "1209600")
                        .send()
                        .await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn start_relay(self, url: &str, options: RelayOptions) -> Result<Relay, BoxError> {
        let started = match self {
            Self::Rabbitmq => {
                let publisher = RabbitMqPublisher::new(RabbitMqOptions::new(url))?;
                Relay::start(options, publisher).await
            }
            Self::Nats => Relay::start(options, NatsPublisher::new(NatsOptions::new(url))).await,
            Self::Redis => Relay::start(options, RedisPublisher::new(RedisOptions::new(url))).await,
            Self::Kafka => Relay::start(options, KafkaPublisher::new(KafkaOptions::new(url))).await,
            Self::Sqs => Relay::start(options, SqsPublisher::new(sqs_options(url))).await,
        };
        Ok(started?)
    }
}

/// The options for the server at this address.
pub(super) fn sqs_options(address: &str) -> SqsOptions {
    let mut options = SqsOptions::new(sqs::client(address));
    // The same redelivery timeout as for the other brokers, and shorter than the audit's quiet period.
    options.redeliver_after = Duration::from_secs(5);
    // Kept small, because the visibility timeout of each prefetched message is extended every 1.7 s, and this
    // server takes some milliseconds for each call.
    options.prefetch = 64;
    options
}
