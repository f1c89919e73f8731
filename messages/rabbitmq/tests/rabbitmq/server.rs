//! The shared server, and an administrator's connection to it.

use std::sync::LazyLock;

use lapin::options::{BasicAckOptions, BasicGetOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Connection, ConnectionProperties};
use tokio::sync::RwLock;
use unanimo_harness::{RabbitMqServer, Tap, fresh_folder, make_certificates};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher, RabbitMqSubscriber};

/// The server of all tests. A test that stops or blocks the server takes the write lock.
pub(crate) static SERVER: LazyLock<RwLock<RabbitMqServer>> = LazyLock::new(|| {
    let folder = fresh_folder();
    let mut server = RabbitMqServer::create(&folder).unwrap();
    make_certificates(&folder).unwrap();
    let file = |name: &str| folder.join(name).display().to_string();
    server.set(&[
        ("max_message_size", &MAX_MESSAGE.to_string()),
        ("ssl_options.cacertfile", &file("root.crt")),
        ("ssl_options.certfile", &file("server.crt")),
        ("ssl_options.keyfile", &file("server.key")),
        ("ssl_options.verify", "verify_peer"),
        ("ssl_options.fail_if_no_peer_cert", "true"),
    ]);
    server.restart().unwrap();
    RwLock::new(server)
});

/// The server's maximum message size.
pub(crate) const MAX_MESSAGE: usize = 1_000_000;

pub(crate) fn options(server: &RabbitMqServer) -> RabbitMqOptions {
    // Long enough for a disk that stalls.
    RabbitMqOptions::new(format!("{}?connection_timeout=60000", server.url()))
}

pub(crate) fn publisher(server: &RabbitMqServer) -> RabbitMqPublisher {
    RabbitMqPublisher::new(options(server)).unwrap()
}

pub(crate) fn subscriber(server: &RabbitMqServer, queue: &str) -> RabbitMqSubscriber {
    RabbitMqSubscriber::new(options(server), queue).unwrap()
}

/// A proxy in front of the server, with which a test watches, delays or changes the frames of one connection,
/// and the options that connect through it.
pub(crate) async fn tap(server: &RabbitMqServer) -> (Tap, RabbitMqOptions) {
    let tap = Tap::bind(&server.address()).await;
    let mut options = options(server);
    options.url = options.url.replace(&server.address(), tap.address());
    (tap, options)
}

/// The position of the first occurrence of `part`.
pub(crate) fn find(chunk: &[u8], part: &[u8]) -> Option<usize> {
    chunk.windows(part.len()).position(|window| window == part)
}

/// An administrator's connection.
pub(crate) struct Admin(pub(crate) Channel);

impl Admin {
    pub(crate) async fn connect(server: &RabbitMqServer) -> Self {
        let connection = Connection::connect(&server.url(), ConnectionProperties::default()).await;
        Self(connection.unwrap().create_channel().await.unwrap())
    }

    /// Declares a durable queue.
    pub(crate) async fn declare(&self, queue: &str, arguments: &[(&str, AMQPValue)]) {
        self.declare_with(queue, QueueDeclareOptions::durable(), arguments)
            .await;
    }

    pub(crate) async fn declare_with(
        &self,
        queue: &str,
        options: QueueDeclareOptions,
        arguments: &[(&str, AMQPValue)],
    ) {
        let mut table = FieldTable::default();
        for (name, value) in arguments {
            table.insert((*name).into(), value.clone());
        }
        self.0.queue_declare(queue.into(), options, table).await.unwrap();
    }

    pub(crate) async fn delete(&self, queue: &str) {
        self.0
            .queue_delete(queue.into(), Default::default())
            .await
            .unwrap();
    }

    /// Takes the next message.
    pub(crate) async fn take(&self, queue: &str) -> Option<lapin::message::Delivery> {
        let got = self
            .0
            .basic_get(queue.into(), BasicGetOptions::default())
            .await
            .unwrap();
        let delivery = got?.delivery;
        delivery.acker.ack(BasicAckOptions::default()).await.unwrap();
        Some(delivery)
    }

    /// Takes all messages, and returns their ids.
    pub(crate) async fn take_all(&self, queue: &str) -> Vec<String> {
        let mut ids = Vec::new();
        while let Some(delivery) = self.take(queue).await {
            ids.push(delivery.properties.message_id().as_ref().unwrap().to_string());
        }
        ids
    }
}
