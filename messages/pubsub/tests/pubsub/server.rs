//! One server for all tests, with a topic for each test. A topic's subscription has the topic's name.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use google_cloud_pubsub::client::Publisher;
use google_cloud_pubsub::model::{Message, Subscription};
use unanimo_broker_suite::outcomes::{assert_failure, refusal};
use unanimo_broker_suite::support::message;
use unanimo_harness::{PubSubServer, fresh_folder};
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

use crate::admin::{self, nobody, safe_subscription};

/// The server of all tests. It ends with this process.
pub(crate) static SERVER: LazyLock<PubSubServer> = LazyLock::new(|| {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    PubSubServer::start(&fresh_folder(), programs).unwrap()
});

pub(crate) fn endpoint() -> String {
    format!("http://{}", SERVER.address())
}

pub(crate) fn options_at(endpoint: &str) -> PubSubOptions {
    PubSubOptions {
        endpoint: endpoint.to_owned(),
        credentials: Some(nobody()),
        check_every: Duration::from_secs(1),
        redeliver_after: Duration::from_secs(10),
        ..PubSubOptions::new("shop", "none")
    }
}

pub(crate) fn options() -> PubSubOptions {
    options_at(&endpoint())
}

pub(crate) fn publisher() -> PubSubPublisher {
    PubSubPublisher::new(options())
}

pub(crate) fn subscriber(topic: &str) -> PubSubSubscriber {
    PubSubSubscriber::new(options(), topic, topic)
}

/// Creates a topic without a subscription.
pub(crate) async fn create_topic(topic: &str) {
    // This also makes the adapter install the cryptographic provider, without which the clients of the tests
    // panic.
    let missing = refusal(&publisher(), &message("missing", "a", 0)).await;
    assert_failure(
        missing,
        (false, "gcloud pubsub topics create projects/shop/topics/missing"),
    );
    admin::create_topic(&endpoint(), topic).await;
}

pub(crate) async fn create_subscription(subscription: Subscription) {
    admin::create_subscription(&endpoint(), subscription).await;
}

pub(crate) async fn delete_subscription(name: &str) {
    let delete = admin::subscriptions(&endpoint()).await.delete_subscription();
    delete
        .set_subscription(format!("projects/shop/subscriptions/{name}"))
        .send()
        .await
        .unwrap();
}

/// Creates a topic with a safe subscription.
pub(crate) async fn create(topic: &str) {
    create_topic(topic).await;
    create_subscription(safe_subscription(topic, topic)).await;
}

/// Publishes without the adapter. Returns the id that the server has given the message.
pub(crate) async fn send_foreign(topic: &str, message: Message) -> String {
    let publisher = Publisher::builder(format!("projects/shop/topics/{topic}"));
    let publisher = publisher
        .with_endpoint(endpoint())
        .with_credentials(nobody())
        .build()
        .await
        .unwrap();
    publisher.publish(message).await.unwrap()
}
