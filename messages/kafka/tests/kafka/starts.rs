//! Where a group without offsets begins. `Start::Next` skips only what was there before the first start.

use rdkafka::TopicPartitionList;
use rdkafka::admin::AdminOptions;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, StreamConsumer};
use unanimo_broker_suite::guarantees::settle_in_order;
use unanimo_broker_suite::outcomes::{assert_failure, publish, subscription_refusal, wait_for_error};
use unanimo_broker_suite::support::{TIMEOUT, message};
use unanimo_harness::wait_until;
use unanimo_messages::{Inbox, PostgresConnector, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaSubscriber, Start};

use crate::admin::{admin, config};
use crate::server::{
    SERVER, create_filled_topic, create_topic, next_number, options, publisher, run_remedy, subscribe,
    until_committed, until_outcome,
};
use crate::stored_offsets::create_schema;

fn at_next() -> KafkaOptions {
    KafkaOptions {
        start: Some(Start::Next),
        ..options()
    }
}

fn subscribe_at_next(name: &str, database: &PostgresConnector) -> KafkaSubscriber {
    KafkaSubscriber::with_offsets(at_next(), name, name, Inbox::new(name).offsets(database.clone()))
}

/// Replaces a topic by one with the messages 10 to 12.
async fn recreate(name: &str) {
    let admin = admin(&SERVER.address());
    admin.delete_topics(&[name], &AdminOptions::new()).await.unwrap();
    wait_until("the deletion", async || {
        let metadata = admin.inner().fetch_metadata(Some(name), TIMEOUT).unwrap();
        metadata.topics()[0].error().is_some()
    })
    .await;
    create_topic(name, 1).await;
    let publisher = publisher();
    for n in 10..13 {
        until_outcome(&publisher, &message(name, "a", n), None).await;
    }
}

/// A group whose offsets have expired looks like this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_stored_offsets_only_an_operator_skips_messages() {
    create_filled_topic("skipped", 1).await;
    let mut subscriber = subscribe(at_next(), "skipped");
    let refused = tokio::time::timeout(TIMEOUT, subscriber.receive()).await;
    let reason = refused.unwrap().unwrap_err().to_string();
    run_remedy(&SERVER, reason.split_once(". To accept").unwrap().0).await;
    publish(&publisher(), &message("skipped", "a", 1)).await;
    assert_eq!(next_number(&mut subscriber).await, 1);
}

#[tokio::test]
async fn a_failed_join_does_not_move_the_start() {
    let name = "unjoined";
    create_filled_topic(name, 1).await;
    // A member with another assignor keeps the subscriber out of the group.
    let other: StreamConsumer = config(&SERVER.address())
        .set("group.id", name)
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("partition.assignment.strategy", "roundrobin")
        .create()
        .unwrap();
    other.subscribe(&[name]).unwrap();
    tokio::time::timeout(TIMEOUT, other.recv())
        .await
        .unwrap()
        .unwrap();
    let mut subscriber = subscribe_at_next(name, &create_schema(name).await);
    wait_for_error(&mut subscriber, "InconsistentGroupProtocol").await;
    publish(&publisher(), &message(name, "a", 1)).await;
    wait_for_error(&mut subscriber, "InconsistentGroupProtocol").await;
    drop(other);
    assert_eq!(next_number(&mut subscriber).await, 1);
}

#[tokio::test]
async fn a_subscriber_that_has_waited_for_its_topic_reads_all_of_it() {
    let mut subscriber = subscribe(at_next(), "awaited");
    wait_for_error(&mut subscriber, "Kafka has no topic").await;
    create_filled_topic("awaited", 1).await;
    assert_eq!(next_number(&mut subscriber).await, 0);
}

#[tokio::test]
async fn a_restarted_service_does_not_skip_the_messages_of_a_recreated_topic() {
    let name = "recreated";
    create_filled_topic(name, 1).await;
    let database = create_schema(name).await;
    let mut first = subscribe_at_next(name, &database);
    until_committed(name, 1).await;
    publish(&publisher(), &message(name, "a", 1)).await;
    settle_in_order(1..2, &mut first).await;
    first.close().await;
    recreate(name).await;
    assert_failure(
        subscription_refusal(subscribe_at_next(name, &database)).await,
        (true, "would skip the stored messages"),
    );
}

/// A member can commit between the recreation of its topic and its next check. The test repeats an earlier
/// commit instead, because that moment is short.
#[tokio::test]
async fn a_late_commit_does_not_skip_the_messages_of_a_recreated_topic() {
    let name = "replaced";
    create_filled_topic(name, 2).await;
    let mut subscriber = subscribe(options(), name);
    settle_in_order(0..2, &mut subscriber).await;
    until_committed(name, 2).await;
    subscriber.close().await;
    let member =
        |group: &str| -> BaseConsumer { config(&SERVER.address()).set("group.id", group).create().unwrap() };
    let mut list = TopicPartitionList::new();
    list.add_partition(name, 0);
    let late = member(name).committed_offsets(list, TIMEOUT).unwrap();
    recreate(name).await;
    let commit = async |group: &str| {
        let member = member(group);
        wait_until("the commit", async || {
            member.commit(&late, CommitMode::Sync).is_ok()
        })
        .await;
    };
    commit(name).await;
    assert_eq!(next_number(&mut subscribe(options(), name)).await, 10);

    // The brokers had no topic ids before their upgrade.
    let note = late.elements()[0].metadata().to_owned();
    let id = note.split(' ').nth(2).unwrap();
    late.elements()[0].set_metadata(note.replace(id, "0"));
    commit("upgraded").await;
    let mut upgraded = KafkaSubscriber::new(options(), name, "upgraded");
    assert_eq!(next_number(&mut upgraded).await, 12);

    // A mirror translates the offset, and copies the metadata of the other cluster.
    late.elements()[0].set_metadata(note.replace("unanimo-cluster", "another"));
    commit("mirrored").await;
    let mut mirrored = KafkaSubscriber::new(options(), name, "mirrored");
    assert_eq!(next_number(&mut mirrored).await, 12);
}
