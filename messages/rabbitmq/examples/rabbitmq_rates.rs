//! Measures how fast a relay sends an outbox to a local RabbitMQ server: `cargo run --release -p
//! unanimo-messages-rabbitmq --example rabbitmq_rates -- [SECONDS [BACKLOG]] [--loads] [--json]`

use lapin::options::QueuePurgeOptions;
use lapin::{Connection, ConnectionProperties};
use unanimo_broker_suite::rates;
use unanimo_harness::{RabbitMqServer, fresh_folder};
use unanimo_messages::{BoxError, Message, Publisher as _};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher, RabbitMqSubscriber};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let server = RabbitMqServer::start(&fresh_folder())?;
    let connection = Connection::connect(&server.url(), ConnectionProperties::default()).await?;
    let rabbitmq = RabbitMqOptions::new(server.url());
    let connect = async |topic: &str| -> Result<_, BoxError> {
        // The first message has the library declare the queue.
        let (publisher, first) = (
            RabbitMqPublisher::new(rabbitmq.clone())?,
            Message {
                topic: topic.to_owned(),
                ..Message::default()
            },
        );
        publisher.publish(&first).await?;
        let channel = connection.create_channel().await?;
        channel
            .queue_purge(topic.into(), QueuePurgeOptions::default())
            .await?;
        Ok(publisher)
    };
    let subscribe = |topic: &str| Ok(RabbitMqSubscriber::new(rabbitmq.clone(), topic)?);
    rates::measure("RabbitMQ", &options, connect, subscribe).await
}
