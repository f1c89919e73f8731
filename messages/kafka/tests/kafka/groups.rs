//! Members of a consumer group that join, leave and die.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::process::Stdio;
use std::time::Duration;

use rdkafka::admin::{AdminOptions, NewPartitions};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use unanimo_broker_suite::guarantees::{receive_nth, settle_in_order};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::wait_until;
use unanimo_messages::Subscriber as _;
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber};

use crate::admin::{admin, until_led};
use crate::server::{
    SERVER, create_filled_topic, create_topic, next_number, options, options_at, publisher, subscribe,
    until_committed, until_outcome,
};

#[tokio::test]
async fn redelivery_starts_at_the_first_unacknowledged_message() {
    create_filled_topic("again", 4).await;
    let (mut first, mut receipts) = (subscribe(options(), "again"), Vec::new());
    for _ in 0..4 {
        receipts.push(Some(receive(&mut first).await.receipt));
    }
    first
        .acknowledge([3, 0, 1].map(|done| receipts[done].take().unwrap()).into())
        .await
        .unwrap();
    until_committed("again", 2).await;
    first.close().await;
    assert_eq!(number(&receive(&mut subscribe(options(), "again")).await), 2);
}

/// The test starts its own program as the consumer that it kills.
#[tokio::test]
async fn the_messages_of_a_killed_process_go_to_the_next_one() {
    const BROKER: &str = "UNANIMO_TEST_KILLED_CONSUMER";
    if let Ok(address) = std::env::var(BROKER) {
        let options = KafkaOptions {
            redeliver_after: Duration::from_secs(6),
            ..options_at(&address)
        };
        let mut subscriber = subscribe(options, "killed");
        let _held = receive_nth(1, &mut subscriber).await;
        println!("\nholding");
        // Ends with its parent.
        let _ = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await;
        return;
    }
    create_filled_topic("killed", 2).await;
    // A stall can end the child's short session, and with it an acknowledgement, so another member settles
    // the first message.
    let mut first = subscribe(options(), "killed");
    settle_in_order(0..1, &mut first).await;
    until_committed("killed", 1).await;
    first.close().await;
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "groups::the_messages_of_a_killed_process_go_to_the_next_one",
            "--nocapture",
        ])
        .env(BROKER, SERVER.address())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    while lines.next_line().await.unwrap().unwrap() != "holding" {}
    child.kill().await.unwrap();
    assert_eq!(number(&receive(&mut subscribe(options(), "killed")).await), 1);
}

#[tokio::test]
async fn a_member_without_room_takes_part_in_a_rebalance_and_skips_nothing() {
    const KEYS: usize = 16;
    create_topic("full", 2).await;
    let publisher = publisher();
    for key in 0..KEYS {
        publish(&publisher, &message("full", &key.to_string(), key)).await;
    }
    let options = KafkaOptions {
        prefetch: 1,
        redeliver_after: 10 * TIMEOUT,
        ..options()
    };
    let mut first = subscribe(options.clone(), "full");
    let held = receive(&mut first).await;
    let mut second = subscribe(options, "full");
    receive(&mut second).await;
    // The second member leaves, and the first one does not wait for its session to expire.
    second.close().await;
    drop(held);
    let mut seen = HashSet::new();
    while seen.len() < KEYS {
        let delivery = receive(&mut first).await;
        seen.insert(number(&delivery));
        first.acknowledge(vec![delivery.receipt]).await.unwrap();
    }
}

/// The second process joins during the delivery, and takes over some partitions.
#[tokio::test]
async fn processes_share_a_topic_and_keep_the_order_of_each_key() {
    const KEYS: usize = 16;
    let name = "shared";
    create_topic(name, 8).await;
    let (publisher, mut first) = (publisher(), subscribe(options(), name));
    let mut second: Option<KafkaSubscriber> = None;
    let (mut next, mut of_second) = (HashMap::<String, usize>::new(), 0);
    // Publishes until the second process has received some of the messages.
    for n in 0.. {
        for key in 0..KEYS {
            publish(&publisher, &message(name, &key.to_string(), n)).await;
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
        second.get_or_insert_with(|| subscribe(options(), name));
    }
}

async fn grow(topic: &str, partitions: u8) {
    let grown = admin(&SERVER.address())
        .create_partitions(
            [&NewPartitions::new(topic, partitions.into())],
            &AdminOptions::new(),
        )
        .await;
    grown.unwrap();
    until_led(&SERVER.address(), topic, partitions.into()).await;
}

#[tokio::test]
async fn a_running_subscriber_reads_an_added_partition() {
    create_filled_topic("grown", 1).await;
    let mut subscriber = subscribe(options(), "grown");
    settle_in_order(0..1, &mut subscriber).await;
    grow("grown", 2).await;
    // This key belongs to the second partition.
    publish(&publisher(), &message("grown", "abc", 1)).await;
    while next_number(&mut subscriber).await != 1 {}
}

/// Keys move to the added partitions, and between the old ones, while their earlier messages are unread.
#[tokio::test]
async fn added_partitions_keep_the_order_of_each_key() {
    const KEYS: usize = 24;
    let name = "regrouped";
    create_topic(name, 2).await;
    let first = subscribe(options(), name);
    until_committed(name, 0).await;
    first.close().await;

    let rounds = Cell::new(0);
    let publish_round = async |publisher: &KafkaPublisher| {
        for key in 0..KEYS {
            until_outcome(publisher, &message(name, &key.to_string(), rounds.get()), None).await;
        }
        rounds.update(|n| n + 1);
    };
    publish_round(&publisher()).await;
    grow(name, 3).await;
    let restarted = publisher();
    publish_round(&restarted).await;
    // This time the publisher keeps running.
    grow(name, 4).await;
    let admin = admin(&SERVER.address());
    wait_until("a record in the last partition", async || {
        publish_round(&restarted).await;
        admin.inner().fetch_watermarks(name, 3, TIMEOUT).unwrap().1 > 0
    })
    .await;

    let mut subscribers = [subscribe(options(), name), subscribe(options(), name)];
    let mut next = HashMap::<String, usize>::new();
    while next.values().sum::<usize>() < KEYS * rounds.get() {
        let [one, other] = &mut subscribers;
        let delivery = tokio::select! {
            delivery = receive(one) => delivery,
            delivery = receive(other) => delivery,
        };
        let key = delivery.message.as_ref().unwrap().key.clone();
        let (number, next) = (number(&delivery), next.entry(key).or_insert(0));
        assert!(number <= *next, "{number} came before {next}");
        *next = (*next).max(number + 1);
        one.acknowledge(vec![delivery.receipt]).await.unwrap();
    }
}
