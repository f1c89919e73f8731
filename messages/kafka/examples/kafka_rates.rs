//! Measures how fast a relay sends an outbox to a local Kafka broker: `cargo run --release -p
//! unanimo-messages-kafka --example kafka_rates -- [SECONDS [BACKLOG]] [--loads] [--json]`

#[allow(clippy::unwrap_used)]
#[path = "../tests/kafka/admin.rs"]
mod admin;

use unanimo_broker_suite::rates;
use unanimo_harness::{KafkaBroker, fresh_folder};
use unanimo_messages::BoxError;
use unanimo_messages::broker::refuse_setting;
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    // The default limit is a little too low for a payload of 1 MiB with its headers.
    let settings = [
        ("message.max.bytes", "2097152"),
        ("group.initial.rebalance.delay.ms", "0"),
    ];
    let server = KafkaBroker::start(&fresh_folder(), &settings)?;
    let mut kafka = KafkaOptions::new(server.address());
    kafka.start = Some(Start::First);
    // A replicated topic does not sync. The single replica imitates that if the environment accepts the loss.
    let flush = refuse_setting("flush.messages", "").map_or("1", |()| "9223372036854775807");
    let connect = async |topic: &str| -> Result<_, BoxError> {
        admin::create_topic(&kafka.servers, topic, 4, 1, &[("flush.messages", flush)]).await;
        Ok(KafkaPublisher::new(kafka.clone()))
    };
    let subscribe = |topic: &str| Ok(KafkaSubscriber::new(kafka.clone(), topic, topic));
    rates::measure("Kafka", &options, connect, subscribe).await
}
