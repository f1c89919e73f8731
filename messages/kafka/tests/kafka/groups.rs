//! Members of a consumer group that join, leave and die.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::process::Stdio;
use std::time::Duration;

use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use unanimo_broker_suite::guarantees::{receive_nth, settle_in_order};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::{KafkaBroker, fresh_folder, wait_until};
use unanimo_messages::{Database as _, Inbox, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber};

use crate::admin::{self, admin, config, until_led};
use crate::server::{
    QUICK, SERVER, create_filled_topic, create_topic, next_number, options, options_at, producer, publisher,
    send, subscribe, until_committed, until_committed_at, until_outcome,
};
use crate::stored_offsets::create_schema;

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
    let name = "regrouped";
    create_topic(name, 2).await;
    let first = subscribe(options(), name);
    until_committed(name, 0).await;
    first.close().await;

    let rounds = Cell::new(0);
    let publish_round = async |publisher: &KafkaPublisher| {
        publish_keys(publisher, name, rounds.get()).await;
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
    settle_rounds(&mut subscribers, rounds.get()).await;
}

/// A backup from before the growth has neither the added partition nor the layouts.
#[tokio::test]
async fn added_partitions_keep_the_order_after_a_restore_and_without_the_offsets_of_the_group() {
    let name = "rewound";
    create_topic(name, 2).await;
    let database = create_schema(name).await;
    let sql = database.connect().await.unwrap();
    let subscribe = |group| {
        KafkaSubscriber::with_offsets(options(), name, group, Inbox::new(name).offsets(database.clone()))
    };
    let first = subscribe(name);
    until_committed(name, 0).await;
    wait_until("the stored offsets", async || {
        let topic = "select from unanimo_inbox_offsets where log = $1";
        !sql.query(topic, &[&name]).await.unwrap().is_empty()
    })
    .await;
    first.close().await;
    let backup = "create table backup as table unanimo_inbox_offsets";
    sql.batch_execute(backup).await.unwrap();

    publish_keys(&publisher(), name, 0).await;
    grow(name, 3).await;
    publish_keys(&publisher(), name, 1).await;
    for group in [name, name, "expired"] {
        let mut subscribers = [subscribe(group), subscribe(group)];
        settle_rounds(&mut subscribers, 2).await;
        for subscriber in subscribers {
            subscriber.close().await;
        }
        let restore = "delete from unanimo_inbox_offsets; insert into unanimo_inbox_offsets table backup";
        sql.batch_execute(restore).await.unwrap();
    }
}

/// A producer has copied the header from a record of a larger topic.
#[tokio::test]
async fn a_copied_number_of_partitions_does_not_hide_a_later_growth() {
    let name = "copied";
    create_topic(name, 1).await;
    let mut first = subscribe(options(), name);
    send(&producer(&[]), name, b"a", &[("unanimo-partitions", b"12")], "").await;
    let delivery = receive(&mut first).await;
    first.acknowledge(vec![delivery.receipt]).await.unwrap();
    until_committed(name, 1).await;
    first.close().await;

    grow(name, 2).await;
    // Keys move back to the first partition only in a second growth.
    publish_keys(&publisher(), name, 0).await;
    grow(name, 3).await;
    publish_keys(&publisher(), name, 1).await;
    settle_rounds(&mut [subscribe(options(), name), subscribe(options(), name)], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_a_partition_without_a_leader_does_not_stop_the_others() {
    let name = "leaderless";
    let first = KafkaBroker::start(&fresh_folder(), &QUICK).unwrap();
    let address = first.address();
    admin::create_topic(&address, name, 1, 1, &[]).await;
    // The group's offsets stay on the first broker.
    let subscriber = subscribe(options_at(&address), name);
    until_committed_at(&address, name, 0).await;
    subscriber.close().await;
    let mut second = first.start_peer(&fresh_folder(), 2).unwrap();
    let added = NewPartitions::new(name, 3).assign(&[&[2], &[1]]);
    let grown = admin(&address)
        .create_partitions([&added], &AdminOptions::new())
        .await;
    grown.unwrap().remove(0).unwrap();
    until_led(&address, name, 3).await;
    second.kill().unwrap();

    let producer: FutureProducer = config(&address).create().unwrap();
    let send = async |partition| {
        let record = FutureRecord::to(name).partition(partition).key("a").payload("");
        producer.send(record, TIMEOUT).await.unwrap();
    };
    send(2).await;
    let mut subscriber = subscribe(options_at(&address), name);
    for offset in 1..3 {
        send(0).await;
        let delivery = receive(&mut subscriber).await;
        subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
        until_committed_at(&address, name, offset).await;
    }
    second.restart().unwrap();
    // Only the record of the third partition is left.
    let held = async { while subscriber.receive().await.is_err() {} };
    timeout(TIMEOUT, held).await.unwrap();
}

const KEYS: usize = 24;

async fn publish_keys(publisher: &KafkaPublisher, topic: &str, round: usize) {
    for key in 0..KEYS {
        until_outcome(publisher, &message(topic, &key.to_string(), round), None).await;
    }
}

/// Acknowledges these rounds of [`publish_keys`], and asserts the order of each key.
async fn settle_rounds([one, other]: &mut [KafkaSubscriber; 2], rounds: usize) {
    let mut next = HashMap::<String, usize>::new();
    while next.values().sum::<usize>() < KEYS * rounds {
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
