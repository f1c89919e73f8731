//! Failures and their error messages.

use std::collections::BTreeSet;
use std::time::Duration;

use krafka::admin::{DeleteRecordsOptions, TopicPartition};
use krafka::error::ErrorCode;
use krafka::testing::{ApiKey, Control, FakeBroker};
use tokio::net::TcpSocket;
use tokio::time::timeout;
use unanimo_messages::{Message, PublishError, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

use crate::log;
use crate::outcomes::{assert_failure, publish, publish_until, refusal, subscription_refusal};
use crate::server::{client, create_topic, network, options, subscribe, until_committed};
use crate::support::{TIMEOUT, message, number, receive};

async fn refused_subscription(options: KafkaOptions, topic: &str) -> (bool, String) {
    subscription_refusal(subscribe(options, topic)).await
}

/// A test broker whose topic `orders` has one partition with message 0.
async fn broker_with_one_message() -> (FakeBroker, KafkaOptions) {
    let broker = FakeBroker::start().await.unwrap();
    broker.create_topic("orders", 1);
    let mut options = KafkaOptions::new(broker.bootstrap_servers());
    options.start = Some(Start::First);
    publish(&KafkaPublisher::new(options.clone()), &message("orders", "a", 0)).await;
    (broker, options)
}

/// Waits for the messages with these numbers, ignoring errors. Holds the receipts, so that no offset is committed or rewound.
async fn until_received(subscriber: &mut KafkaSubscriber, mut missing: BTreeSet<usize>) {
    let mut held = Vec::new();
    let received = timeout(TIMEOUT, async {
        while !missing.is_empty() {
            if let Ok(delivery) = subscriber.receive().await {
                missing.remove(&number(&delivery));
                held.push(delivery);
            }
        }
    });
    received.await.unwrap();
}

#[tokio::test]
async fn an_invalid_message_is_refused_with_the_reason() {
    let network = network().await;
    create_topic("small", 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    let large = Message {
        payload: vec![0; 2_000_000].into(),
        ..message("small", "a", 1)
    };
    for (message, expected) in [
        (large, "max.message.bytes"),
        (message("two words", "a", 1), "cannot be a topic"),
    ] {
        assert_failure(refusal(&publisher, &message).await, (true, expected));
    }
    publish(&publisher, &message("small", "a", 1)).await;
}

#[tokio::test]
async fn messages_wait_for_their_topic() {
    let network = network().await;
    let publisher = KafkaPublisher::new(options(&network));
    let message = message("later", "a", 1);
    assert_failure(
        refusal(&publisher, &message).await,
        (false, "kafka-topics.sh --create --topic later"),
    );
    create_topic("later", 1).await;
    publish(&publisher, &message).await;
}

/// Kafka topics have no maximum size at which they refuse messages, but a broker's disk may be full.
#[tokio::test]
async fn a_broker_with_a_full_disk_stops_only_its_own_topics() {
    let brokers = FakeBroker::start_cluster(2).await.unwrap();
    for (topic, leader) in [("orders", 0), ("others", 1)] {
        brokers.create_topic(topic, 1);
        assert!(brokers.set_leader(topic, 0, leader));
    }
    brokers.on(ApiKey::Produce, |request| match request.node_id {
        0 => Control::Error(ErrorCode::KafkaStorageException),
        _ => Control::Pass,
    });
    let mut options = KafkaOptions::new(brokers.bootstrap_servers());
    // The client retries until this timeout.
    options.confirm_timeout = Duration::from_secs(10);
    let publisher = KafkaPublisher::new(options);
    let expected = "KafkaStorageException - produce to orders-0 failed): check the brokers, their disks";
    let is_full = |outcome: &Result<(), PublishError>| matches!(outcome, Err(PublishError::Unavailable { reason }) if reason.contains(expected));
    publish_until(&publisher, is_full).await;
    publish(&publisher, &message("others", "a", 1)).await;
    brokers.clear_hooks();
    publish_until(&publisher, Result::is_ok).await;
}

#[tokio::test]
async fn errors_name_unreachable_brokers() {
    // A bound port that refuses connections, because the socket does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let options = KafkaOptions::new(address.to_string());
    let expected = format!("cannot connect to Kafka at {address}");
    let publisher = KafkaPublisher::new(options.clone());
    let message = message("orders", "a", 1);
    assert_failure(refusal(&publisher, &message).await, (false, expected.as_str()));
    assert_failure(
        refused_subscription(options, "orders").await,
        (false, expected.as_str()),
    );
}

#[tokio::test]
async fn a_subscription_that_would_lose_or_repeat_messages_is_refused() {
    let (name, network) = ("guarded", network().await);
    let refused = refused_subscription(options(&network), name).await;
    assert_failure(refused, (true, "Kafka has no topic guarded"));

    create_topic(name, 1).await;
    let mut short = options(&network);
    short.redeliver_after = Duration::from_secs(1);
    assert_failure(
        refused_subscription(short, name).await,
        (true, "the option `redeliver_after`"),
    );
    let publisher = KafkaPublisher::new(options(&network));
    publish(&publisher, &message(name, "a", 1)).await;
    let mut options = options(&network);
    options.start = None;
    let refused = refused_subscription(options.clone(), name).await;
    assert_failure(refused, (true, "Set the option `start`"));

    options.start = Some(Start::Next);
    let mut subscriber = subscribe(options, name);
    until_committed(name, 1).await;
    publish(&publisher, &message(name, "a", 2)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 2);
}

#[tokio::test]
async fn a_running_subscriber_reads_an_added_partition() {
    let (broker, options) = broker_with_one_message().await;
    let mut subscriber = subscribe(options.clone(), "orders");
    let _held = receive(&mut subscriber).await;
    broker.add_partitions("orders", 2);
    let publisher = KafkaPublisher::new(options);
    for n in 1..=16 {
        publish(&publisher, &message("orders", &n.to_string(), n)).await;
    }
    assert!(broker.next_offset("orders", 1).unwrap() > 0);
    until_received(&mut subscriber, (1..=16).collect()).await;
}

#[tokio::test]
async fn a_running_subscriber_reads_a_recreated_topic_from_its_first_message() {
    let (broker, options) = broker_with_one_message().await;
    let mut subscriber = subscribe(options.clone(), "orders");
    let _held = receive(&mut subscriber).await;
    broker.create_topic("replacement", 1);
    let publisher = KafkaPublisher::new(options);
    for n in [1, 2] {
        publish(&publisher, &message("replacement", "a", n)).await;
    }
    // Replaces the topic atomically, so that the subscriber's position is never out of range.
    broker.with_state(|cluster| {
        let replacement = cluster.topics.remove("replacement").unwrap();
        cluster.topics.insert("orders".to_owned(), replacement);
    });
    until_received(&mut subscriber, BTreeSet::from([1, 2])).await;
}

#[tokio::test]
async fn a_new_record_at_the_offset_of_a_held_one_is_delivered() {
    let (broker, options) = broker_with_one_message().await;
    let publisher = KafkaPublisher::new(options.clone());
    publish(&publisher, &message("orders", "a", 1)).await;
    broker.create_topic("replacement", 1);
    publish(&publisher, &message("replacement", "a", 2)).await;
    let mut subscriber = subscribe(options, "orders");
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(receive(&mut subscriber).await.receipt);
    }
    // The topic keeps its id, and the subscriber's position is beyond the end of the new log.
    broker.with_state(|cluster| {
        let replacement = cluster.topics.remove("replacement").unwrap();
        cluster.topics.get_mut("orders").unwrap().partitions = replacement.partitions;
    });
    let new = receive(&mut subscriber).await;
    assert_eq!(number(&new), 2);
    // The old receipts do not acknowledge the new record, so dropping the new receipt causes a redelivery.
    subscriber.acknowledge(held).await.unwrap();
    drop(new);
    assert_eq!(number(&receive(&mut subscriber).await), 2);
}

#[tokio::test]
async fn a_running_subscriber_whose_group_loses_its_offsets_skips_no_messages() {
    let (broker, mut options) = broker_with_one_message().await;
    // Acknowledges nothing, so the group's offset stays 0.
    drop(receive(&mut subscribe(options.clone(), "orders")).await);
    options.start = Some(Start::Next);
    let mut subscriber = subscribe(options, "orders");
    let _held = receive(&mut subscriber).await;
    broker.with_state(|cluster| cluster.groups.get_mut("orders").unwrap().offsets.clear());
    // Makes the member look up the group's offsets.
    broker.on(ApiKey::Fetch, |_| Control::Error(ErrorCode::OffsetOutOfRange));
    assert_failure(
        subscription_refusal(subscriber).await,
        (true, "has lost the subscription"),
    );
}

#[tokio::test]
async fn messages_that_were_removed_unread_are_reported() {
    log::start();
    let (name, network) = ("trimmed", network().await);
    create_topic(name, 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    for n in 0..3 {
        publish(&publisher, &message(name, "a", n)).await;
    }
    let mut first = subscribe(options(&network), name);
    let delivery = receive(&mut first).await;
    first.acknowledge(vec![delivery.receipt]).await.unwrap();
    until_committed(name, 1).await;
    drop(first);

    let removed = [(TopicPartition::new(name, 0), 2)];
    let admin = client().await.admin();
    let done = admin.delete_records(removed, DeleteRecordsOptions::default());
    assert!(done.await.unwrap().into_values().all(|done| done.is_ok()));
    let mut second = subscribe(options(&network), name);
    assert_eq!(number(&receive(&mut second).await), 2);
    assert_eq!(log::lines(&["messages lost", name]), 1);
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    let broker = FakeBroker::start().await.unwrap();
    broker.create_topic("remote", 1);
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another machine.
    let mut remote = KafkaOptions::new(broker.bootstrap_servers().replace("127.0.0.1", "127.1"));
    remote.tls = false;
    let (sent, expected) = (message("remote", "a", 1), "set allow_plain_text");
    // The message is not at fault, so it waits in the outbox.
    assert_failure(
        refusal(&KafkaPublisher::new(remote.clone()), &sent).await,
        (false, expected),
    );
    assert_failure(
        refused_subscription(remote.clone(), "remote").await,
        (true, expected),
    );
    remote.allow_plain_text = true;
    publish(&KafkaPublisher::new(remote), &sent).await;
}
