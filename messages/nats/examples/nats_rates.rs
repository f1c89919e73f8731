//! Measures how fast a relay sends an outbox to a local NATS server: `cargo run --release -p
//! unanimo-messages-nats --example nats_rates -- [SECONDS [BACKLOG]] [--loads] [--json]`

use async_nats::jetstream::stream::Config;
use unanimo_broker_suite::rates;
use unanimo_harness::{NatsServer, fresh_folder};
use unanimo_messages::BoxError;
use unanimo_messages_nats::{NatsOptions, NatsPublisher, NatsSubscriber, Start};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let server = NatsServer::start(&fresh_folder(), &[])?;
    let jetstream = async_nats::jetstream::new(async_nats::connect(server.url()).await?);
    let mut nats = NatsOptions::new(server.url());
    nats.start = Some(Start::First);
    let connect = async |topic: &str| -> Result<_, BoxError> {
        let stream = Config {
            name: topic.to_owned(),
            ..Config::default()
        };
        jetstream.get_or_create_stream(stream).await?;
        Ok(NatsPublisher::new(nats.clone()))
    };
    let subscribe = |topic: &str| Ok(NatsSubscriber::new(nats.clone(), topic, "rates"));
    rates::measure("NATS", &options, connect, subscribe).await
}
