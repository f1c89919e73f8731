//! The format on the wire, failures of single messages, and outages.

use std::collections::HashMap;

use google_cloud_pubsub::client::Subscriber as GoogleSubscriber;
use google_cloud_pubsub::model::Message as PubSubMessage;
use tokio::runtime::Handle;
use tokio::time::timeout;
use unanimo_broker_suite::guarantees::settle_in_order;
use unanimo_broker_suite::outcomes::{
    assert_failure, publish, refusal, subscription_refusal, wait_for_delivery, wait_for_error,
};
use unanimo_broker_suite::support::{TIMEOUT, message, receive};
use unanimo_harness::{Proxy, wait_until};
use unanimo_messages::{Message, Publisher as _};
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};

use crate::admin::nobody;
use crate::server::{SERVER, create, endpoint, options, options_at, publisher, send_foreign, subscriber};

#[tokio::test]
async fn other_clients_read_a_cloud_event_with_an_ordering_key() {
    create("binding").await;
    let sent = Message {
        content_type: Some("text/plain".to_owned()),
        ..message("binding", "Zoë", 7)
    };
    publish(&publisher(), &sent).await;
    let client = GoogleSubscriber::builder()
        .with_endpoint(endpoint())
        .with_credentials(nobody())
        .build()
        .await
        .unwrap();
    let mut stream = client.subscribe("projects/shop/subscriptions/binding").build();
    let (received, _) = timeout(TIMEOUT, stream.next()).await.unwrap().unwrap().unwrap();
    let attributes = [
        ("ce-specversion", "1.0"),
        ("ce-id", "binding-Zoë-7"),
        ("ce-source", "shop"),
        ("ce-type", "OrderPlaced"),
        ("ce-subject", "Zoë"),
        ("ce-time", "2023-11-14T22:13:20Z"),
        ("content-type", "text/plain"),
    ];
    assert_eq!(
        received.attributes,
        HashMap::from(attributes.map(|(name, value)| (name.to_owned(), value.to_owned())))
    );
    assert_eq!((&*received.ordering_key, &*received.data), ("Zoë", &b"7"[..]));
}

#[tokio::test]
async fn a_plain_message_has_the_id_that_the_broker_gave_it() {
    create("plain").await;
    let attributes = [("Region", "north"), ("googclient_schemaencoding", "JSON")];
    let id = send_foreign(
        "plain",
        PubSubMessage::new().set_attributes(attributes).set_data("{}"),
    )
    .await;
    let expected = Message {
        id: id.clone(),
        source: "plain".to_owned(),
        topic: "plain".to_owned(),
        key: id,
        headers: [("region".to_owned(), "north".to_owned())].into(),
        payload: "{}".into(),
        ..Message::default()
    };
    assert_eq!(receive(&mut subscriber("plain")).await.message.unwrap(), expected);
}

/// Google's publisher pauses an ordering key after a failure.
#[tokio::test]
async fn a_key_continues_after_its_refused_message_is_dropped() {
    create("refused").await;
    let publisher = publisher();
    let long = Message {
        headers: [("note".to_owned(), "x".repeat(1025))].into(),
        ..message("refused", "a", 9)
    };
    assert_failure(refusal(&publisher, &long).await, (true, "attribute note exceeds"));
    publish(&publisher, &message("refused", "a", 0)).await;
    settle_in_order(0..1, &mut subscriber("refused")).await;
}

/// Google's publisher keeps a task for each ordering key.
#[tokio::test]
async fn keys_leave_no_tasks_behind() {
    create("many-keys").await;
    let publisher = publisher();
    for key in 0..100 {
        publish(&publisher, &message("many-keys", &key.to_string(), 0)).await;
    }
    wait_until("the end of the client's tasks", async || {
        Handle::current().metrics().num_alive_tasks() < 50
    })
    .await;
}

/// Google's subscriber retries an outage without reporting it.
#[tokio::test]
async fn an_outage_is_reported_and_both_sides_resume() {
    create("outage").await;
    let network = Proxy::start(&SERVER.address()).await;
    let options = options_at(&format!("http://{}", network.address()));
    let publisher = PubSubPublisher::new(options.clone());
    let mut subscriber = PubSubSubscriber::new(options, "outage", "outage");
    publish(&publisher, &message("outage", "a", 0)).await;
    settle_in_order(0..1, &mut subscriber).await;

    network.set_up(false);
    let later = message("outage", "b", 1);
    assert_failure(refusal(&publisher, &later).await, (false, "Check the network"));
    wait_for_error(&mut subscriber, "Check the network").await;
    network.set_up(true);
    publish(&publisher, &later).await;
    wait_for_delivery(&mut subscriber).await;
}

#[tokio::test]
async fn names_are_ids_or_full_names() {
    create("full-name").await;
    let (topic, subscription) = (
        "projects/shop/topics/full-name",
        "projects/shop/subscriptions/full-name",
    );
    let elsewhere = PubSubOptions {
        project: "other".to_owned(),
        ..options()
    };
    publish(&PubSubPublisher::new(elsewhere.clone()), &message(topic, "a", 0)).await;
    settle_in_order(0..1, &mut PubSubSubscriber::new(elsewhere, topic, subscription)).await;

    for name in [
        "ab",
        "1st",
        "google",
        "a/../b",
        "a b",
        "projects/../topics/orders",
        subscription,
    ] {
        assert_failure(
            refusal(&publisher(), &message(name, "a", 0)).await,
            (true, "no valid name of a Pub/Sub topic"),
        );
    }
    let refused = subscription_refusal(PubSubSubscriber::new(options(), topic, "a?b")).await;
    assert_failure(refused, (true, "no valid name of a Pub/Sub subscription"));
}

/// `check` opens no connection.
#[test]
fn unsafe_endpoints_are_refused_at_the_start() {
    let check = |options| PubSubPublisher::new(options).check();
    check(PubSubOptions::new("example.com:shop", "europe-west3")).unwrap();
    check(options_at("http://[::1]:8085/")).unwrap();
    let remote = options_at("http://emulator.invalid:8085");
    check(PubSubOptions {
        allow_plain_text: true,
        ..remote.clone()
    })
    .unwrap();
    for (options, expected) in [
        (remote, "plain text beyond loopback"),
        (
            options_at("https://pubsub.googleapis.com"),
            "unsafe setting global_endpoint",
        ),
        (PubSubOptions::new("shop", ""), "invalid Pub/Sub endpoint"),
        (
            PubSubOptions::new("My Shop", "europe-west3"),
            "invalid Pub/Sub project",
        ),
    ] {
        let reason = check(options).unwrap_err();
        assert!(reason.contains(expected), "{reason}");
    }
}
