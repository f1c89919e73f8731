//! One server for most tests, with a stream for each test.

use std::sync::LazyLock;
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::stream::{Config, Stream};
use tokio::time::timeout;
use unanimo_broker_suite::support::TIMEOUT;
use unanimo_harness::{NatsServer, fresh_folder};
use unanimo_messages::{Delivery, Subscriber as _};
use unanimo_messages_nats::{NatsOptions, NatsReceipt, NatsSubscriber, Start};

/// The server of most tests. It ends with this process.
pub(crate) static SERVER: LazyLock<NatsServer> =
    LazyLock::new(|| NatsServer::start(&fresh_folder(), &[]).unwrap());

pub(crate) fn options(url: &str) -> NatsOptions {
    let mut options = NatsOptions::new(url);
    // Longer than a stall of the machine. Shorter than the tests' receive timeout, because a message sent to
    // a subscriber that was just dropped is redelivered only after this time.
    options.redeliver_after = TIMEOUT / 3;
    options.start = Some(Start::First);
    options
}

/// Options for a test whose messages are redelivered after a deadline.
pub(crate) fn redelivering(url: &str) -> NatsOptions {
    NatsOptions {
        redeliver_after: Duration::from_secs(1),
        ..options(url)
    }
}

/// Creates a stream with a single subject, which is also its name.
pub(crate) async fn create_stream(url: &str, topic: &str, config: Config) -> Stream {
    create_stream_as(ConnectOptions::new(), url, topic, config).await
}

pub(crate) async fn create_stream_as(user: ConnectOptions, url: &str, topic: &str, config: Config) -> Stream {
    let connecting = user.connection_timeout(TIMEOUT).connect(url);
    let client = connecting.await.unwrap();
    let config = Config {
        name: topic.to_owned(),
        subjects: vec![topic.to_owned()],
        ..config
    };
    let mut jetstream = async_nats::jetstream::new(client);
    jetstream.set_timeout(TIMEOUT);
    jetstream.create_stream(config).await.unwrap()
}

/// Receives a message, and skips the errors from before the stream was reachable.
pub(crate) async fn receive_after_failures(subscriber: &mut NatsSubscriber) -> Delivery<NatsReceipt> {
    let receiving = async {
        loop {
            if let Ok(delivery) = subscriber.receive().await {
                return delivery;
            }
        }
    };
    timeout(TIMEOUT, receiving).await.unwrap()
}

/// Opens the test's own connection, with a timeout that outlasts a stalled disk.
pub(crate) async fn connect(url: &str) -> async_nats::Client {
    let connecting = ConnectOptions::new().connection_timeout(TIMEOUT).connect(url);
    connecting.await.unwrap()
}
