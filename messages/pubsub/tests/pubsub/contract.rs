//! The suite that every adapter passes.

use std::fmt::Debug;

use google_cloud_pubsub::model::Message;
use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_harness::Proxy;
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

use crate::server::{SERVER, create, options, options_at, send_foreign};

suite!(PubSub);

struct PubSub {
    options: PubSubOptions,
    topic: &'static str,
}

impl Broker for PubSub {
    const OVERSIZED: usize = 10_000_001;
    const WRONG_URLS: &[&str] = &[
        "",
        "localhost:1",
        "grpc://localhost",
        "https://shop:hush@localhost",
        "https://localhost:port",
        "https://localhost/v1",
        "https://localhost?key=hush",
    ];
    const DELIVERS_ONE_MESSAGE_PER_KEY: bool = true;
    // Each message of a key waits for the acknowledgement of the one before, which the client sends ten times
    // a second.
    const MESSAGES_PER_KEY: usize = 25;

    async fn create(topic: &'static str) -> Self {
        create(topic).await;
        Self {
            options: options(),
            topic,
        }
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        create(topic).await;
        let network = Proxy::start(&SERVER.address()).await;
        let options = options_at(&format!("http://{}", network.address()));
        (Self { options, topic }, move || network.cut())
    }

    fn publisher(&self) -> impl Publisher {
        PubSubPublisher::new(self.options.clone())
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        PubSubSubscriber::new(self.options.clone(), self.topic, self.topic)
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let message = Message::new()
            .set_attributes(headers.iter().copied())
            .set_ordering_key("a");
        send_foreign(self.topic, message.set_data(body.to_owned())).await;
    }

    fn check_url(url: &str) -> Result<(), String> {
        PubSubPublisher::new(options_at(url)).check()
    }
}
