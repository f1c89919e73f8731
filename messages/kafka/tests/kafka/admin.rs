//! What an operator does to a broker, without the cost of starting Kafka's Java tools.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::RDKafkaErrorCode;
use tokio::time::{Instant, sleep};

/// Long enough for a disk that stalls.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn config(address: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", address)
        .set("allow.auto.create.topics", "false");
    config
}

pub(crate) fn admin(address: &str) -> AdminClient<DefaultClientContext> {
    config(address).create().unwrap()
}

/// Creates a topic, and waits until each of its partitions has a leader. A single replica syncs each message,
/// unless the settings say otherwise.
pub(crate) async fn create_topic(
    address: &str,
    name: &str,
    partitions: i32,
    replicas: i32,
    settings: &[(&str, &str)],
) {
    let mut config = settings.to_vec();
    if replicas == 1 && settings.iter().all(|(name, _)| *name != "flush.messages") {
        config.push(("flush.messages", "1"));
    }
    let topic = NewTopic {
        config,
        ..NewTopic::new(name, partitions, TopicReplication::Fixed(replicas))
    };
    let created = admin(address).create_topics([&topic], &AdminOptions::new()).await;
    match created.unwrap().remove(0) {
        // The client retries a request whose answer is late.
        Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists)) => until_led(address, name, partitions).await,
        Err(error) => panic!("{error:?}"),
    }
}

/// Waits until the broker serves this number of partitions. It learns of them after the controller has
/// answered.
pub(crate) async fn until_led(address: &str, topic: &str, partitions: i32) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // A new client has not cached that the topic is missing.
        let admin = admin(address);
        let end = |partition| {
            admin
                .inner()
                .fetch_watermarks(topic, partition, Duration::from_secs(2))
                .map(drop)
        };
        let Err(error) = (0..partitions).try_for_each(end) else {
            return;
        };
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(20)).await;
    }
}
