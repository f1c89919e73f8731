//! Failures and their error messages.

use std::time::Duration;

use futures::future::join_all;
use unanimo_broker_suite::outcomes::{assert_failure, outcome, publish, refusal, subscription_refusal};
use unanimo_broker_suite::support::message;
use unanimo_harness::PortBlock;
use unanimo_messages::{Message, Publisher as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher};

use crate::admin;
use crate::server::{SERVER, create_topic, options, publisher, set_topic, subscribe, until_outcome};

async fn refused_subscription(options: KafkaOptions, topic: &str) -> (bool, String) {
    subscription_refusal(subscribe(options, topic)).await
}

/// Publishes the culprit amid many other messages, so that they share batches. Only the culprit may fail.
async fn assert_refused_alone(publisher: &KafkaPublisher, culprit: &Message, reason: &str) {
    let mut messages: Vec<Message> = (0..160)
        .map(|key| message(&culprit.topic, &key.to_string(), 0))
        .collect();
    messages.insert(80, culprit.clone());
    let mut outcomes = join_all(messages.iter().map(|message| outcome(publisher, message))).await;
    let refusal = outcomes.remove(80).unwrap_err().to_string();
    assert!(
        refusal.starts_with("the broker refuses the message") && refusal.contains(reason),
        "{refusal}"
    );
    outcomes.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn an_invalid_record_blocks_only_its_key() {
    create_topic("validated", 1).await;
    let (publisher, keyless) = (publisher(), message("validated", "", 0));
    publish(&publisher, &keyless).await;
    // Apache Kafka validates only that a record of a compacted topic has a key. The publisher has checked the
    // topic already.
    set_topic(&SERVER.address(), "validated", &[("cleanup.policy", "compact")]).await;
    until_outcome(&publisher, &keyless, Some("INVALID_RECORD")).await;
    assert_refused_alone(&publisher, &keyless, "INVALID_RECORD").await;
}

#[tokio::test]
async fn small_messages_pass_a_limit_that_their_batch_exceeds() {
    admin::create_topic(&SERVER.address(), "small", 1, 1, &[("max.message.bytes", "1000")]).await;
    let large = Message {
        payload: vec![0; 1000].into(),
        ..message("small", "large", 0)
    };
    assert_refused_alone(&publisher(), &large, "max.message.bytes").await;
}

#[tokio::test]
async fn messages_wait_for_their_topic() {
    let publisher = publisher();
    assert_failure(
        refusal(&publisher, &message("two words", "a", 1)).await,
        (true, "cannot be a topic"),
    );
    let message = message("later", "a", 1);
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "kafka-topics.sh --create --topic later"),
    );
    assert_failure(
        refused_subscription(options(), "later").await,
        (true, "Kafka has no topic later"),
    );
    create_topic("later", 1).await;
    publish(&publisher, &message).await;
}

#[tokio::test]
async fn errors_name_unreachable_brokers() {
    let ports = PortBlock::claim().unwrap();
    let options = KafkaOptions::new(ports.address(0));
    let expected = format!("cannot connect to Kafka at {}", ports.address(0));
    let publisher = KafkaPublisher::new(options.clone());
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    // The same text each time, or the relay would log each attempt.
    assert_eq!(refusal(&publisher, &message("orders", "a", 1)).await, refused);
    assert_failure(refused, (false, &expected));
    assert_failure(refused_subscription(options, "orders").await, (false, &expected));
}

#[tokio::test]
async fn a_subscription_that_would_lose_or_repeat_messages_is_refused() {
    let name = "guarded";
    create_topic(name, 1).await;
    let short = KafkaOptions {
        redeliver_after: Duration::from_secs(1),
        ..options()
    };
    assert_failure(
        refused_subscription(short, name).await,
        (true, "the option `redeliver_after`"),
    );
    publish(&publisher(), &message(name, "a", 1)).await;
    let undecided = KafkaOptions {
        start: None,
        ..options()
    };
    assert_failure(
        refused_subscription(undecided, name).await,
        (true, "Set the option `start`"),
    );
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    create_topic("remote", 1).await;
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another
    // machine.
    let mut remote = KafkaOptions::new(SERVER.address().replace("127.0.0.1", "127.1"));
    remote.tls = false;
    let (sent, expected) = (message("remote", "a", 1), "set allow_plain_text");
    let publisher = KafkaPublisher::new(remote.clone());
    assert!(publisher.check().unwrap_err().contains(expected));
    // The message is not at fault, so it waits in the outbox.
    assert_failure(refusal(&publisher, &sent).await, (false, expected));
    assert_failure(
        refused_subscription(remote.clone(), "remote").await,
        (true, expected),
    );
    remote.allow_plain_text = true;
    publish(&KafkaPublisher::new(remote), &sent).await;
}
