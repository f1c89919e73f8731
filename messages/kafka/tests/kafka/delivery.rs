//! Deliveries: content, redelivery and order.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use krafka::consumer::AutoOffsetReset;
use krafka::testing::{ApiKey, FakeBroker};
use krafka::{Kafka, Record};
use tokio::time::{sleep, timeout};
use unanimo_messages::Subscriber as _;
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

use crate::guarantees;
use crate::outcomes::publish;
use crate::server::{client, create_topic, network, options, subscribe, until_committed};
use crate::support::{TIMEOUT, message, next_delivery, number, receive};

#[tokio::test]
async fn a_message_arrives_as_it_was_sent() {
    let (name, network) = ("whole", network().await);
    create_topic(name, 3).await;
    let sent = guarantees::whole_message(name);
    let mut options_without_timeout = options(&network);
    options_without_timeout.confirm_timeout = Duration::MAX;
    let publisher = KafkaPublisher::new(options_without_timeout);
    publish(&publisher, &sent).await;

    let reader = client().await.consumer_without_group();
    let reader = reader.auto_offset_reset(AutoOffsetReset::Earliest).build();
    let reader = reader.await.unwrap();
    reader.subscribe([name]).await.unwrap();
    let stored = timeout(TIMEOUT, reader.recv()).await.unwrap().unwrap().unwrap();
    assert_eq!(stored.key_str(), Some("Zoë's order, 100%"));
    for (header, value) in [
        ("ce_specversion", "1.0"),
        ("ce_type", "OrderPlaced"),
        ("ce_subject", "Zoë's order, 100%"),
        ("ce_time", "2023-11-14T22:13:20Z"),
        ("unanimo-transaction", "0190-transaction"),
    ] {
        assert_eq!(stored.header_str(header), Some(value), "{header}");
    }

    let mut subscriber = subscribe(options(&network), name);
    assert_eq!(receive(&mut subscriber).await.message.unwrap(), sent);
}

#[tokio::test]
async fn redelivery_starts_at_the_first_unacknowledged_message() {
    let (name, network) = ("again", network().await);
    create_topic(name, 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    let (mut first, mut receipts) = (subscribe(options(&network), name), Vec::new());
    for n in 0..4 {
        publish(&publisher, &message(name, "a", n)).await;
        let delivery = receive(&mut first).await;
        assert_eq!(number(&delivery), n);
        receipts.push(Some(delivery.receipt));
    }
    for done in [3, 0, 1] {
        let receipt = receipts[done].take().unwrap();
        first.acknowledge(vec![receipt]).await.unwrap();
    }
    until_committed(name, 2).await;
    // Simulates a crash of the process.
    drop((first, receipts));

    let mut second = subscribe(options(&network), name);
    for n in 2..4 {
        let delivery = receive(&mut second).await;
        assert_eq!(number(&delivery), n);
        second.acknowledge(vec![delivery.receipt]).await.unwrap();
    }
    until_committed(name, 4).await;
}

#[tokio::test]
async fn a_dropped_receipt_causes_redelivery() {
    let (name, network) = ("dropped", network().await);
    create_topic(name, 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    let mut subscriber = subscribe(options(&network), name);
    crate::outcomes::publish(&publisher, &message(name, "a", 7)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 7);
    guarantees::settle_in_order(7..8, &mut subscriber).await;
}

#[tokio::test]
async fn messages_published_while_a_group_forms_are_delivered() {
    let (name, network) = ("forming", network().await);
    create_topic(name, 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    let mut without_start = options(&network);
    without_start.start = None;
    let closed = network.groups.gate.lock().await;
    let mut subscriber = subscribe(without_start, name);
    timeout(TIMEOUT, network.groups.reached.notified()).await.unwrap();
    publish(&publisher, &message(name, "a", 1)).await;
    drop(closed);
    assert_eq!(number(&receive(&mut subscriber).await), 1);
}

/// After a process crashes, Kafka makes a new member wait, because the dead member stays in the group for `redeliver_after`.
#[tokio::test]
async fn joining_a_group_may_outlast_the_request_timeout() {
    let (name, network) = ("waiting", network().await);
    create_topic(name, 1).await;
    let closed = network.groups.gate.lock().await;
    let mut subscriber = subscribe(options(&network), name);
    // The wait exceeds the interval of connection checks (5 s) plus the timeout of a request (10 s). The test retries, because a stall of
    // the machine may fail an attempt.
    let mut failures = Vec::new();
    while let Ok(failure) = timeout(Duration::from_secs(17), subscriber.receive()).await {
        failures.push(failure.unwrap_err());
        assert!(failures.len() < 3, "{failures:?}");
    }
    drop(closed);
    let publisher = KafkaPublisher::new(options(&network));
    publish(&publisher, &message(name, "a", 1)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 1);
}

#[tokio::test]
async fn a_new_process_gets_partitions_long_before_redeliver_after() {
    let (name, network) = ("soon", network().await);
    create_topic(name, 2).await;
    let publisher = KafkaPublisher::new(options(&network));
    for key in 0..16 {
        publish(&publisher, &message(name, &key.to_string(), 0)).await;
    }
    let mut options = options(&network);
    options.redeliver_after = 10 * TIMEOUT;
    let mut first = subscribe(options.clone(), name);
    // Not acknowledged, because this broker also announces a rebalance in its reply to a commit, and the test is about heartbeats.
    let _unacknowledged = receive(&mut first).await;
    receive(&mut subscribe(options, name)).await;
}

/// The second process joins during the delivery, and takes over some partitions.
#[tokio::test]
async fn processes_share_a_topic_and_keep_the_order_of_each_key() {
    const KEYS: usize = 16;
    let (name, network) = ("shared", network().await);
    create_topic(name, 8).await;
    let publisher = KafkaPublisher::new(options(&network));
    let mut first = subscribe(options(&network), name);
    let mut second: Option<KafkaSubscriber> = None;
    let (mut next, mut of_second) = (HashMap::<String, usize>::new(), 0);
    // Publishes until the second process has received some of the messages.
    for n in 0.. {
        for key in 0..KEYS {
            let message = message(name, &key.to_string(), n);
            publish(&publisher, &message).await;
        }
        while next.values().sum::<usize>() < KEYS * (n + 1) {
            let received = timeout(TIMEOUT, async {
                match &mut second {
                    None => (next_delivery(&mut first).await, false),
                    Some(second) => tokio::select! {
                        received = next_delivery(&mut first) => (received, false),
                        received = next_delivery(second) => (received, true),
                    },
                }
            });
            let (delivery, is_of_second) = received.await.unwrap();
            let delivery = delivery.unwrap();
            let key = delivery.message.as_ref().unwrap().key.clone();
            let (number, next) = (number(&delivery), next.entry(key).or_insert(0));
            assert!(number <= *next, "{number} came before {next}");
            *next = (*next).max(number + 1);
            of_second += usize::from(is_of_second);
            first.acknowledge(vec![delivery.receipt]).await.unwrap();
        }
        if of_second > KEYS {
            return;
        }
        second.get_or_insert_with(|| subscribe(options(&network), name));
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn foreign_messages_are_parsed_or_delivered_as_unreadable() {
    let (name, network) = ("foreign", network().await);
    create_topic(name, 1).await;
    let producer = client().await.producer().build().await.unwrap();
    let event = [("ce_id", "7"), ("ce_source", "/shop"), ("ce_type", "OrderPlaced")];
    let keys = [
        (&b"42"[..], "42"),
        (b"\0\0\0\x2a", "0000002a"),
        (b"\0\0\0\xc8", "000000c8"),
    ];
    let events = keys.map(|(key, _)| {
        let record = Record::new(name, "{}").key(key);
        event
            .into_iter()
            .fold(record, |record, (header, value)| record.header(header, value))
    });
    for record in events.into_iter().chain([Record::new(name, "hello")]) {
        let _ = producer.send(record).await.unwrap();
    }
    producer.close().await.unwrap();

    let mut subscriber = subscribe(options(&network), name);
    let mut receipts = Vec::new();
    for (_, key) in keys {
        let readable = receive(&mut subscriber).await;
        assert_eq!(readable.message.unwrap().key, key);
        receipts.push(readable.receipt);
    }
    let delivery = receive(&mut subscriber).await;
    let unreadable = delivery.message.unwrap_err();
    assert!(unreadable.id.starts_with("foreign/0/3 "), "{}", unreadable.id);
    assert_eq!(&*unreadable.payload, &b"hello"[..]);
    assert!(unreadable.reason.contains("has no id"), "{unreadable}");
    drop(delivery.receipt);
    assert_eq!(receive(&mut subscriber).await.message, Err(unreadable));
}

#[tokio::test]
async fn unreadable_records_at_a_reused_offset_have_different_ids() {
    let mut ids = Vec::new();
    for payload in ["old", "new"] {
        let broker = FakeBroker::start().await.unwrap();
        broker.create_topic("orders", 1);
        let client = Kafka::builder(broker.bootstrap_servers())
            .connect()
            .await
            .unwrap();
        let producer = client.producer().build().await.unwrap();
        let _ = producer.send(Record::new("orders", payload)).await.unwrap();
        producer.close().await.unwrap();
        let mut options = KafkaOptions::new(broker.bootstrap_servers());
        options.start = Some(Start::First);
        let delivery = receive(&mut subscribe(options, "orders")).await;
        ids.push(delivery.message.unwrap_err().id);
    }
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirmed_is_lost_or_out_of_order_when_connections_are_cut() {
    let (name, network) = ("cut", network().await);
    create_topic(name, 4).await;
    let publisher = KafkaPublisher::new(options(&network));
    let subscriber = subscribe(options(&network), name);
    guarantees::nothing_confirmed_is_lost_or_out_of_order(150, 3, name, publisher, subscriber, move || {
        network.cut()
    })
    .await;
}

#[tokio::test]
async fn a_backlog_is_fetched_once() {
    let broker = FakeBroker::start().await.unwrap();
    broker.create_topic("orders", 1);
    let mut options = KafkaOptions::new(broker.bootstrap_servers());
    options.start = Some(Start::First);
    // The subscriber does not fetch while the test holds a receipt.
    options.prefetch = 1;
    let publisher = KafkaPublisher::new(options.clone());
    // More than the client's default buffer of 500 records.
    let backlog: Vec<_> = (0..600).map(|n| message("orders", "a", n)).collect();
    join_all(backlog.iter().map(|message| publish(&publisher, message))).await;

    let mut subscriber = subscribe(options, "orders");
    let mut delivery = receive(&mut subscriber).await;
    let fetches = broker.request_count(ApiKey::Fetch);
    for _ in 1..backlog.len() {
        subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
        delivery = receive(&mut subscriber).await;
    }
    assert_eq!(broker.request_count(ApiKey::Fetch), fetches);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_subscriber_has_left_its_group_before_the_process_exits() {
    let (name, network) = ("closed", network().await);
    create_topic(name, 1).await;
    let publisher = KafkaPublisher::new(options(&network));
    publish(&publisher, &message(name, "a", 0)).await;
    let first = options(&network);
    let process = async move {
        let mut first = subscribe(first, name);
        let receipt = receive(&mut first).await.receipt;
        first.acknowledge(vec![receipt]).await.unwrap();
        first.close().await;
    };
    // Dropping this runtime cancels its tasks, as a process exit does.
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    tokio::task::spawn_blocking(move || runtime().block_on(process))
        .await
        .unwrap();
    until_committed(name, 1).await;

    publish(&publisher, &message(name, "a", 1)).await;
    assert_eq!(number(&receive(&mut subscribe(options(&network), name)).await), 1);
}
