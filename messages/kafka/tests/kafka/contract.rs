//! The suite that every adapter passes.

use std::fmt::Debug;
use std::time::Duration;

use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_harness::{KafkaBroker, fresh_folder};
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher};

use crate::admin;
use crate::server::{QUICK, create_topic, options, options_at, producer, send, subscribe};

suite!(Kafka);

struct Kafka {
    options: KafkaOptions,
    topic: &'static str,
}

impl Broker for Kafka {
    const OVERSIZED: usize = 2_000_000;
    const WRONG_URLS: &[&str] = &[
        "",
        "localhost",
        "localhost:x",
        "localhost:9092,",
        "kafka://localhost:9092",
        "shop:hush@localhost:9092",
    ];
    const FAILURES: usize = 1;

    async fn create(topic: &'static str) -> Self {
        create_topic(topic, 1).await;
        Self {
            options: options(),
            topic,
        }
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        let mut server = KafkaBroker::start(&fresh_folder(), &QUICK).unwrap();
        admin::create_topic(&server.address(), topic, 4, 1, &[]).await;
        let mut options = options_at(&server.address());
        options.redeliver_after = Duration::from_secs(6);
        (Self { options, topic }, move || {
            server.kill().unwrap();
            server.restart().unwrap();
        })
    }

    fn publisher(&self) -> impl Publisher {
        KafkaPublisher::new(self.options.clone())
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        subscribe(self.options.clone(), self.topic)
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let named: Vec<_> = headers
            .iter()
            .map(|(name, value)| (name.replace("ce-", "ce_"), value.as_bytes()))
            .collect();
        let headers: Vec<_> = named
            .iter()
            .map(|(name, value)| (name.as_str(), *value))
            .collect();
        send(&producer(&[]), self.topic, b"a", &headers, body).await;
    }

    fn check_url(url: &str) -> Result<(), String> {
        let checked = KafkaPublisher::new(KafkaOptions::new(url)).check();
        checked.inspect_err(|reason| assert!(reason.contains("HOST:PORT"), "{reason}"))
    }
}
