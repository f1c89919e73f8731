//! Measures how fast a relay sends an outbox to Google's test server for Pub/Sub, whose own speed limits the
//! rates: `cargo run --release -p unanimo-messages-pubsub --example pubsub_rates -- [SECONDS [BACKLOG]]
//! [--loads] [--json]`

#[allow(clippy::unwrap_used)]
#[path = "../tests/pubsub/admin.rs"]
mod admin;

use std::cell::RefCell;
use std::collections::HashSet;

use unanimo_broker_suite::rates;
use unanimo_harness::{PubSubServer, fresh_folder, target_tmp};
use unanimo_messages::BoxError;
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let server = PubSubServer::start(&fresh_folder(), &target_tmp()?)?;
    let endpoint = format!("http://{}", server.address());
    let pubsub = PubSubOptions {
        endpoint: endpoint.clone(),
        credentials: Some(admin::nobody()),
        ..PubSubOptions::new("shop", "none")
    };
    // Fails only if a provider is installed already.
    #[allow(deprecated, reason = "the adapter installs the same provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let topics = RefCell::new(HashSet::new());
    let connect = async |topic: &str| {
        let is_new = topics.borrow_mut().insert(topic.to_owned());
        if is_new {
            admin::create_topic(&endpoint, topic).await;
            admin::create_subscription(&endpoint, admin::safe_subscription(topic, topic)).await;
        }
        Ok(PubSubPublisher::new(pubsub.clone()))
    };
    let subscribe = |topic: &str| Ok(PubSubSubscriber::new(pubsub.clone(), topic, topic));
    rates::measure("Pub/Sub", &options, connect, subscribe).await
}
