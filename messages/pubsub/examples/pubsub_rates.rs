//! Measures how fast a relay sends an outbox to Google's test server for Pub/Sub, whose own speed limits the
//! rates: `cargo run --release -p unanimo-messages-pubsub --example pubsub_rates -- [SECONDS [BACKLOG]]
//! [--loads] [--json]`

#[path = "../../examples/rates/mod.rs"]
mod rates;

use google_cloud_auth::credentials::anonymous;
use google_cloud_pubsub::client::{SubscriptionAdmin, TopicAdmin};
use google_cloud_pubsub::model::ExpirationPolicy;
use unanimo_harness::PubSubServer;
use unanimo_messages::BoxError;
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = rates::Options::parse()?;
    let folder = std::env::temp_dir().join(format!("unanimo-relay-rates-{}", std::process::id()));
    // The tests build the server in `target/tmp`, and this program is in `target/PROFILE/examples`.
    let program = std::env::current_exe()?;
    let target = program.ancestors().nth(3).ok_or("run this example with cargo")?;
    let server = PubSubServer::start(&folder, &target.join("tmp"))?;
    let (endpoint, nobody) = (
        format!("http://{}", server.address()),
        anonymous::Builder::new().build(),
    );
    let pubsub = PubSubOptions {
        endpoint: endpoint.clone(),
        credentials: Some(nobody.clone()),
        ..PubSubOptions::new("shop", "none")
    };
    // Fails only if a provider is installed already.
    #[allow(deprecated, reason = "the adapter installs the same provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let topics = TopicAdmin::builder()
        .with_endpoint(&endpoint)
        .with_credentials(nobody.clone())
        .build()
        .await?;
    let subscriptions = SubscriptionAdmin::builder()
        .with_endpoint(&endpoint)
        .with_credentials(nobody)
        .build()
        .await?;
    let connect = async |topic: &str| -> Result<_, BoxError> {
        let name = format!("projects/shop/topics/{topic}");
        if topics
            .list_topic_subscriptions()
            .set_topic(&name)
            .send()
            .await
            .is_err()
        {
            topics.create_topic().set_name(&name).send().await?;
            subscriptions
                .create_subscription()
                .set_name(format!("projects/shop/subscriptions/{topic}"))
                .set_topic(name)
                .set_enable_message_ordering(true)
                .set_expiration_policy(ExpirationPolicy::new())
                .send()
                .await?;
        }
        Ok(PubSubPublisher::new(pubsub.clone()))
    };
    let subscribe = |topic: &str| Ok(PubSubSubscriber::new(pubsub.clone(), topic, topic));
    rates::measure("Pub/Sub", &options, connect, subscribe).await
}
