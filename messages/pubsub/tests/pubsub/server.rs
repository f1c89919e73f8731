//! One server for all tests, with a topic for each test. A topic's subscription has the topic's name.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use google_cloud_auth::credentials::{Credentials, anonymous};
use google_cloud_pubsub::client::{Publisher, SubscriptionAdmin, TopicAdmin};
use google_cloud_pubsub::model::{ExpirationPolicy, Message, Subscription};
use unanimo_harness::PubSubServer;
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

use crate::outcomes::{assert_failure, refusal};
use crate::support::{fresh_folder, message};

/// The server of all tests. It ends with this process.
pub(crate) static SERVER: LazyLock<PubSubServer> = LazyLock::new(|| {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    PubSubServer::start(&fresh_folder(), programs).unwrap()
});

/// Every client gets these credentials, so that none looks for others.
pub(crate) fn nobody() -> Credentials {
    anonymous::Builder::new().build()
}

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
    let topics = TopicAdmin::builder()
        .with_endpoint(endpoint())
        .with_credentials(nobody())
        .build()
        .await
        .unwrap();
    topics
        .create_topic()
        .set_name(format!("projects/shop/topics/{topic}"))
        .send()
        .await
        .unwrap();
}

/// A subscription as `gcloud pubsub subscriptions create` makes it without further options.
pub(crate) fn default_subscription(name: &str, topic: &str) -> Subscription {
    Subscription::new()
        .set_name(format!("projects/shop/subscriptions/{name}"))
        .set_topic(format!("projects/shop/topics/{topic}"))
}

pub(crate) fn safe_subscription(name: &str, topic: &str) -> Subscription {
    default_subscription(name, topic)
        .set_enable_message_ordering(true)
        .set_expiration_policy(ExpirationPolicy::new())
}

pub(crate) async fn create_subscription(subscription: Subscription) {
    subscriptions()
        .await
        .create_subscription()
        .with_request(subscription)
        .send()
        .await
        .unwrap();
}

pub(crate) async fn delete_subscription(name: &str) {
    let delete = subscriptions().await.delete_subscription();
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

async fn subscriptions() -> SubscriptionAdmin {
    SubscriptionAdmin::builder()
        .with_endpoint(endpoint())
        .with_credentials(nobody())
        .build()
        .await
        .unwrap()
}
