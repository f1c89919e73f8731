//! The suite that every adapter passes.

use std::fmt::Debug;

use async_nats::HeaderMap;
use async_nats::jetstream::stream::Config;
use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_broker_suite::support::TIMEOUT;
use unanimo_harness::{NatsServer, fresh_folder};
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{SERVER, connect, create_stream, options, redelivering};

suite!(Nats);

struct Nats {
    url: String,
    topic: &'static str,
}

impl Nats {
    async fn at(url: String, topic: &'static str) -> Self {
        create_stream(&url, topic, Config::default()).await;
        Self { url, topic }
    }
}

impl Broker for Nats {
    const OVERSIZED: usize = 2_000_000;
    const WRONG_URLS: &[&str] = &[
        "",
        "http://shop:hush@localhost",
        "nats://",
        "nats://localhost:x",
        "wss://localhost",
        "nats://localhost,",
    ];

    async fn create(topic: &'static str) -> Self {
        Self::at(SERVER.url(), topic).await
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
        (Self::at(server.url(), topic).await, move || {
            server.kill().unwrap();
            server.restart().unwrap();
        })
    }

    fn publisher(&self) -> impl Publisher {
        NatsPublisher::new(options(&self.url))
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        NatsSubscriber::new(redelivering(&self.url), self.topic, "billing")
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, *value);
        }
        let mut jetstream = async_nats::jetstream::new(connect(&self.url).await);
        jetstream.set_timeout(TIMEOUT);
        let sent = jetstream.publish_with_headers(self.topic, map, body.to_owned().into());
        sent.await.unwrap().await.unwrap();
    }

    fn check_url(url: &str) -> Result<(), String> {
        let checked = NatsPublisher::new(options(url)).check();
        checked.inspect_err(|reason| assert!(reason.contains("write tls://"), "{reason}"))
    }
}

#[test]
fn a_url_may_have_several_servers() {
    Nats::check_url("localhost,tls://localhost:4223").unwrap();
}
