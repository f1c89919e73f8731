//! Records: their format, their partitions, and logs with gaps.

use std::time::Duration;

use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::message::Headers as _;
use rdkafka::producer::Producer as _;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio::time::timeout;
use unanimo_broker_suite::guarantees::{settle_in_order, whole_message};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, number, receive};
use unanimo_harness::wait_until;
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher};

use crate::admin::{self, config};
use crate::server::{
    SERVER, create_topic, delete_records, options, producer, publisher, send, send_event, subscribe,
    until_committed,
};

/// Reads a partition from its first record, without the adapter.
fn reader(topic: &str, partition: i32) -> StreamConsumer {
    let mut config = config(&SERVER.address());
    let reader: StreamConsumer = config
        .set("group.id", "unused")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, partition, Offset::Beginning)
        .unwrap();
    reader.assign(&list).unwrap();
    reader
}

#[tokio::test]
async fn a_record_follows_the_cloudevents_binding() {
    create_topic("whole", 1).await;
    let sent = Message {
        content_type: Some("text/plain".to_owned()),
        ..whole_message("whole")
    };
    publish(
        &KafkaPublisher::new(KafkaOptions {
            confirm_timeout: Duration::MAX,
            ..options()
        }),
        &sent,
    )
    .await;

    let reader = reader("whole", 0);
    let stored = timeout(TIMEOUT, reader.recv()).await.unwrap().unwrap();
    assert_eq!(stored.key(), Some(sent.key.as_bytes()));
    let headers: Vec<_> = stored
        .headers()
        .unwrap()
        .iter()
        .map(|header| (header.key, header.value.unwrap()))
        .collect();
    for (name, value) in [
        ("ce_specversion", "1.0"),
        ("ce_type", "OrderPlaced"),
        ("ce_subject", "Zoë's order, 100%"),
        ("ce_time", "2023-11-14T22:13:20Z"),
        ("content-type", "text/plain"),
        ("unanimo-transaction", "0190-transaction"),
    ] {
        assert!(headers.contains(&(name, value.as_bytes())), "{name}");
    }
}

#[tokio::test]
async fn keys_go_to_the_partitions_that_java_chooses() {
    create_topic("hashed", 7).await;
    let publisher = publisher();
    // The values of murmur2 in Kafka's own `UtilsTest`, and that of the empty key.
    for (key, hash) in [
        ("21", -973_932_308),
        ("abc", 479_470_107),
        ("a-little-bit-longer-string", -1_486_304_829),
        ("", 275_646_681),
    ] {
        publish(
            &publisher,
            &Message {
                payload: key.into(),
                ..message("hashed", key, 0)
            },
        )
        .await;
        let reader = reader("hashed", (hash & i32::MAX) % 7);
        let finding =
            async { while reader.recv().await.unwrap().payload().unwrap_or_default() != key.as_bytes() {} };
        timeout(TIMEOUT, finding).await.expect(key);
    }
}

#[tokio::test]
async fn the_key_of_a_record_orders_it_and_may_be_binary() {
    create_topic("foreign", 1).await;
    let (producer, mut subscriber) = (
        producer(&[("compression.type", "zstd")]),
        subscribe(options(), "foreign"),
    );
    let mut held = Vec::new();
    for (key, expected) in [
        (&b"42"[..], "42"),
        (b"\0\0\0\x2a", "0000002a"),
        (b"\0\0\0\xc8", "000000c8"),
        (b"", "other"),
    ] {
        send_event(&producer, "foreign", key, 0).await;
        let delivery = receive(&mut subscriber).await;
        assert_eq!(delivery.message.unwrap().key, expected);
        held.push(delivery.receipt);
    }
    send(&producer, "foreign", b"a", &[("ce_id", b"\xff")], "").await;
    let unreadable = receive(&mut subscriber).await.message.unwrap_err();
    assert!(unreadable.id.starts_with("foreign/0/4 "), "{}", unreadable.id);
    assert_eq!(unreadable.reason, "the header ce_id is not text");
    // The receipt is dropped, and the redelivery has the same id.
    assert_eq!(receive(&mut subscriber).await.message, Err(unreadable));
}

#[tokio::test]
async fn only_committed_transactions_are_delivered_and_their_markers_are_no_loss() {
    let name = "transactions";
    create_topic(name, 1).await;
    let producer = producer(&[("transactional.id", name), ("transaction.timeout.ms", "600000")]);
    producer.init_transactions(TIMEOUT).unwrap();
    let mut subscriber = subscribe(options(), name);
    let mut last = 0;
    for (n, commits) in [(9, false), (0, true), (9, false), (1, true), (9, false)] {
        producer.begin_transaction().unwrap();
        last = send_event(&producer, name, b"a", n).await;
        let ended = if commits {
            producer.commit_transaction(TIMEOUT)
        } else {
            producer.abort_transaction(TIMEOUT)
        };
        ended.unwrap();
    }
    settle_in_order(0..2, &mut subscriber).await;
    // After the aborted record and its marker.
    until_committed(name, last + 2).await;
    subscriber.close().await;

    delete_records(name, last + 2).await;
    publish(&publisher(), &message(name, "a", 2)).await;
    assert_eq!(number(&receive(&mut subscribe(options(), name)).await), 2);
}

#[tokio::test]
async fn the_gaps_of_a_compacted_topic_are_no_loss() {
    let name = "compacted";
    let settings = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    admin::create_topic(&SERVER.address(), name, 1, 1, &settings).await;
    let (producer, mut first) = (producer(&[]), subscribe(options(), name));
    until_committed(name, 0).await;
    send_event(&producer, name, b"a", 0).await;
    settle_in_order(0..1, &mut first).await;
    until_committed(name, 1).await;
    first.close().await;

    for (key, n) in [(b"a", 9), (b"a", 9), (b"a", 1), (b"b", 2)] {
        send_event(&producer, name, key, n).await;
    }
    wait_until("the compaction", async || {
        // Closes the active segment, which is never compacted.
        send_event(&producer, name, b"c", 3).await;
        reader(name, 0).recv().await.unwrap().offset() == 3
    })
    .await;
    settle_in_order(1..3, &mut subscribe(options(), name)).await;
}
