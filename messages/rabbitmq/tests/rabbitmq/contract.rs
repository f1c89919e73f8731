//! The suite that every adapter passes.

use std::fmt::Debug;

use lapin::BasicProperties;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::types::{AMQPValue, FieldTable};
use tokio::sync::RwLockReadGuard;
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_broker_suite::support::message;
use unanimo_harness::RabbitMqServer;
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher, RabbitMqSubscriber};

use crate::server::{Admin, MAX_MESSAGE, SERVER, options, publisher};

suite!(RabbitMq);

struct RabbitMq {
    options: RabbitMqOptions,
    topic: &'static str,
    admin: Admin,
    /// None if the test has the server for itself.
    _share: Option<RwLockReadGuard<'static, RabbitMqServer>>,
}

impl RabbitMq {
    /// Has the library declare the queue, which it does for the first message.
    async fn declare(server: &RabbitMqServer, topic: &'static str) -> Self {
        publish(&publisher(server), &message(topic, "a", 0)).await;
        let admin = Admin::connect(server).await;
        admin
            .0
            .queue_purge(topic.into(), Default::default())
            .await
            .unwrap();
        admin
            .0
            .confirm_select(ConfirmSelectOptions::default())
            .await
            .unwrap();
        Self {
            options: options(server),
            topic,
            admin,
            _share: None,
        }
    }
}

impl Broker for RabbitMq {
    const OVERSIZED: usize = MAX_MESSAGE + 1;
    const WRONG_URLS: &[&str] = &[
        "",
        "localhost",
        "http://shop:hush@localhost",
        "amqp://shop:hush@localhost:x",
    ];
    const REDELIVERS_TO_SAME_SUBSCRIBER: bool = false;
    const MESSAGES_PER_KEY: usize = 60;
    const FAILURES: usize = 1;

    async fn create(topic: &'static str) -> Self {
        let server = SERVER.read().await;
        let declared = Self::declare(&server, topic).await;
        Self {
            _share: Some(server),
            ..declared
        }
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        let mut server = SERVER.write().await;
        let declared = Self::declare(&server, topic).await;
        server.sync_definitions().unwrap();
        (declared, move || {
            server.kill().unwrap();
            server.restart().unwrap();
        })
    }

    fn publisher(&self) -> impl Publisher {
        RabbitMqPublisher::new(self.options.clone()).unwrap()
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        RabbitMqSubscriber::new(self.options.clone(), self.topic).unwrap()
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let (mut properties, mut table) = (BasicProperties::default(), FieldTable::default());
        for &(name, value) in headers {
            if let Some(name) = name.strip_prefix("ce-") {
                table.insert(
                    format!("cloudEvents:{name}").into(),
                    AMQPValue::LongString(value.into()),
                );
            } else {
                properties = properties.with_content_type(value.into());
            }
        }
        let (options, properties) = (BasicPublishOptions::default(), properties.with_headers(table));
        let sent =
            self.admin
                .0
                .basic_publish("".into(), self.topic.into(), options, body.as_bytes(), properties);
        sent.await.unwrap().await.unwrap();
    }

    fn check_url(url: &str) -> Result<(), String> {
        let publisher = RabbitMqPublisher::new(RabbitMqOptions::new(url));
        publisher.map_err(|error| error.to_string())?.check()
    }
}
