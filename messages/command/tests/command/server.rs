//! The NATS server of all tests, with a stream for each test.

use std::sync::LazyLock;

use async_nats::ConnectOptions;
use async_nats::jetstream::stream::Config;
use unanimo_harness::{NatsServer, fresh_folder};
use unanimo_messages_nats::{NatsOptions, NatsSubscriber, Start};
use unanimo_service_database::servers::TIMEOUT;

/// It ends with this process.
pub(crate) static SERVER: LazyLock<NatsServer> =
    LazyLock::new(|| NatsServer::start(&fresh_folder(), &[]).unwrap());

/// Creates a stream with a single subject, which is also its name.
pub(crate) async fn create_stream(topic: &str) {
    let connecting = ConnectOptions::new()
        .connection_timeout(TIMEOUT)
        .connect(SERVER.url());
    let mut jetstream = async_nats::jetstream::new(connecting.await.unwrap());
    jetstream.set_timeout(TIMEOUT);
    let config = Config {
        name: topic.to_owned(),
        subjects: vec![topic.to_owned()],
        ..Config::default()
    };
    jetstream.create_stream(config).await.unwrap();
}

pub(crate) fn subscribe(topic: &str, name: &str) -> NatsSubscriber {
    let mut options = NatsOptions::new(SERVER.url());
    // Longer than a stall of the machine, and shorter than the tests' timeout.
    options.redeliver_after = TIMEOUT / 3;
    options.start = Some(Start::First);
    NatsSubscriber::new(options, topic, name)
}
