//! What an operator does to Pub/Sub, for the tests and for the example `pubsub_rates`.

use std::time::Duration;

use google_cloud_auth::credentials::{Credentials, anonymous};
use google_cloud_pubsub::client::{SubscriptionAdmin, TopicAdmin};
use google_cloud_pubsub::model::{ExpirationPolicy, Subscription};

/// Every client gets these credentials, so that none looks for others.
pub(crate) fn nobody() -> Credentials {
    anonymous::Builder::new().build()
}

/// A subscription as `gcloud pubsub subscriptions create` makes it without further options.
pub(crate) fn default_subscription(name: &str, topic: &str) -> Subscription {
    Subscription::new()
        .set_name(format!("projects/shop/subscriptions/{name}"))
        .set_topic(format!("projects/shop/topics/{topic}"))
}

pub(crate) fn safe_subscription(name: &str, topic: &str) -> Subscription {
    let mut subscription = default_subscription(name, topic)
        .set_enable_message_ordering(true)
        .set_expiration_policy(ExpirationPolicy::new());
    subscription.message_retention_duration = Duration::from_hours(31 * 24).try_into().ok();
    subscription
}

/// Creates a topic without a subscription.
pub(crate) async fn create_topic(endpoint: &str, topic: &str) {
    let topics = TopicAdmin::builder()
        .with_endpoint(endpoint)
        .with_credentials(nobody());
    let create = topics.build().await.unwrap().create_topic();
    create
        .set_name(format!("projects/shop/topics/{topic}"))
        .send()
        .await
        .unwrap();
}

pub(crate) async fn create_subscription(endpoint: &str, subscription: Subscription) {
    let create = subscriptions(endpoint).await.create_subscription();
    create.with_request(subscription).send().await.unwrap();
}

pub(crate) async fn subscriptions(endpoint: &str) -> SubscriptionAdmin {
    let subscriptions = SubscriptionAdmin::builder()
        .with_endpoint(endpoint)
        .with_credentials(nobody());
    subscriptions.build().await.unwrap()
}
