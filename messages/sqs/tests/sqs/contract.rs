//! The suite that every adapter passes.

use std::fmt::Debug;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::MessageAttributeValue;
use unanimo_broker_suite::suite;
use unanimo_broker_suite::suite::Broker;
use unanimo_harness::Proxy;
use unanimo_messages::{Publisher, Subscriber};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

use crate::server::{SERVER, client, create_queue, redelivering_after};

suite!(Sqs);

struct Sqs {
    options: SqsOptions,
    topic: &'static str,
    url: String,
}

impl Broker for Sqs {
    const OVERSIZED: usize = 2_000_000;
    const WRONG_URLS: &[&str] = &[
        "localhost",
        "ftp://shop:hush@localhost",
        "http://",
        "http://127.1",
    ];
    // The server takes some milliseconds for each call.
    const MESSAGES_PER_KEY: usize = 25;

    async fn create(topic: &'static str) -> Self {
        Self {
            options: redelivering_after(&SERVER.address(), 3),
            topic,
            url: create_queue(topic, &[]).await,
        }
    }

    async fn create_failing(topic: &'static str) -> (Self, impl FnMut() + Send + 'static) {
        let network = Proxy::start(&SERVER.address()).await;
        let options = redelivering_after(network.address(), 1);
        (
            Self {
                options,
                ..Self::create(topic).await
            },
            move || network.cut(),
        )
    }

    fn publisher(&self) -> impl Publisher {
        SqsPublisher::new(self.options.clone())
    }

    fn subscriber(&self) -> impl Subscriber<Receipt: Debug> {
        SqsSubscriber::new(self.options.clone(), self.topic)
    }

    async fn send_foreign(&self, headers: &[(&str, &str)], body: &str) {
        let mut send = self.options.client.send_message().queue_url(&self.url);
        for (name, value) in headers {
            let attribute = MessageAttributeValue::builder()
                .data_type("String")
                .string_value(*value);
            send = send.message_attributes(*name, attribute.build().unwrap());
        }
        let send = send
            .message_group_id("a")
            .message_deduplication_id(body.len().to_string());
        send.message_body(body).send().await.unwrap();
    }

    fn check_url(url: &str) -> Result<(), String> {
        let config = client("").config().to_builder().endpoint_url(url);
        SqsPublisher::new(SqsOptions::new(Client::from_conf(config.build()))).check()
    }
}
