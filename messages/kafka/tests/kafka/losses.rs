//! Settings that lose confirmed messages, and messages that are gone.

use std::fs;

use unanimo_broker_suite::guarantees::settle_in_order;
use unanimo_broker_suite::orders::Orders;
use unanimo_broker_suite::support::message;
use unanimo_harness::{KafkaBroker, fresh_folder};
use unanimo_messages::{Inbox, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

use crate::admin::{create_topic, until_led};
use crate::server::{
    QUICK, SERVER, create_filled_topic, delete_records, next_number, options, options_at, publisher,
    run_remedy, set_topic, subscribe, until_committed, until_committed_at, until_outcome, until_stopped,
};
use crate::stored_offsets::create_schema;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_quick_start_messages_wait_until_the_topic_syncs_and_then_survive_a_kill() {
    let mut server = KafkaBroker::start(&fresh_folder(), &[]).unwrap();
    let topic = "quickstart-events";
    server
        .run_tool(
            "org.apache.kafka.tools.TopicCommand",
            &["--create", "--topic", topic],
        )
        .unwrap();
    let mut options = KafkaOptions::new(server.address());
    let orders = Orders::send(topic, KafkaPublisher::new(options.clone())).await;
    orders
        .assert_waiting(&["--topic quickstart-events --add-config flush.messages=1"])
        .await;
    set_topic(&server.address(), topic, &[("flush.messages", "1")]).await;
    orders.until_confirmed().await;
    server.kill().unwrap();
    server.restart().unwrap();
    options.start = Some(Start::First);
    orders.assert_billed_once(subscribe(options, topic)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_wait_while_a_topic_drops_unread_ones() {
    let settings = [
        ("cleanup.policy", "compact,delete"),
        ("retention.bytes", "1000000"),
    ];
    create_topic(&SERVER.address(), "dropping", 1, 1, &settings).await;
    let orders = Orders::send("dropping", publisher()).await;
    let remedy = "kafka-configs.sh --alter --topic dropping --add-config";
    orders
        .assert_waiting(&[
            &format!("{remedy} cleanup.policy=delete"),
            &format!("{remedy} retention.bytes=-1"),
        ])
        .await;
    let arguments = [
        "--alter",
        "--topic",
        "dropping",
        "--add-config",
        "cleanup.policy=delete,retention.bytes=-1",
    ];
    SERVER
        .run_tool("org.apache.kafka.tools.ConfigCommand", &arguments)
        .unwrap();
    orders.assert_billed_once(subscribe(options(), "dropping")).await;
}

#[tokio::test]
async fn messages_wait_while_a_failover_could_lose_them() {
    let first = KafkaBroker::start(&fresh_folder(), &[("broker.session.timeout.ms", "600000")]).unwrap();
    let _second = first.start_peer(&fresh_folder(), 2).unwrap();
    let (address, unclean) = (first.address(), [("unclean.leader.election.enable", "true")]);
    create_topic(&address, "single", 1, 1, &unclean).await;
    create_topic(&address, "replicated", 1, 2, &unclean).await;
    let (publisher, sent) = (
        KafkaPublisher::new(options_at(&address)),
        message("replicated", "a", 0),
    );
    until_outcome(&publisher, &message("single", "a", 0), None).await;
    let refusal = until_outcome(&publisher, &sent, Some("--add-config min.insync.replicas=2")).await;
    assert!(
        refusal.contains("--add-config unclean.leader.election.enable=false"),
        "{refusal}"
    );
    set_topic(&address, "replicated", &[("min.insync.replicas", "2")]).await;
    until_outcome(&publisher, &sent, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_unread_messages_stop_the_subscriber_until_the_operators_command() {
    create_filled_topic("trimmed", 4).await;
    let mut first = subscribe(options(), "trimmed");
    settle_in_order(0..1, &mut first).await;
    until_committed("trimmed", 1).await;
    first.close().await;

    delete_records("trimmed", 3).await;
    let mut second = subscribe(options(), "trimmed");
    let reason = until_stopped(&mut second).await;
    assert!(
        reason.contains("offsets 1 to 2 of partition 0 were deleted"),
        "{reason}"
    );
    assert_eq!(until_stopped(&mut second).await, reason);
    run_remedy(&SERVER, &reason).await;
    assert_eq!(next_number(&mut second).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncation_stops_the_subscriber_even_after_the_log_has_grown_again() {
    let mut server = KafkaBroker::start(&fresh_folder(), &QUICK).unwrap();
    let (name, address) = ("truncated", server.address());
    create_topic(&address, name, 1, 1, &[]).await;
    let database = create_schema(name).await;
    let subscribe = || {
        KafkaSubscriber::with_offsets(
            options_at(&address),
            name,
            name,
            Inbox::new(name).offsets(database.clone()),
        )
    };
    let (publisher, mut first) = (KafkaPublisher::new(options_at(&address)), subscribe());
    until_outcome(&publisher, &message(name, "a", 0), None).await;
    while next_number(&mut first).await != 0 {}
    settle_in_order(0..1, &mut first).await;
    until_committed_at(&address, name, 1).await;
    first.close().await;

    // A power failure loses what the broker has not synced.
    server.kill().unwrap();
    fs::write(
        server.folder().join("data/truncated-0/00000000000000000000.log"),
        "",
    )
    .unwrap();
    server.restart().unwrap();
    until_led(&address, name, 1).await;
    let reason = until_stopped(&mut subscribe()).await;
    assert!(reason.contains("was truncated"), "{reason}");

    for n in 10..13 {
        until_outcome(&publisher, &message(name, "a", n), None).await;
    }
    let mut restarted = subscribe();
    assert_eq!(until_stopped(&mut restarted).await, reason);
    run_remedy(&server, &reason).await;
    assert_eq!(next_number(&mut restarted).await, 10);
}

/// No member sees these logs while they are too short, so only their leader epochs reveal the truncation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncation_stops_a_subscriber_that_was_away_until_the_log_had_grown_again() {
    let mut server = KafkaBroker::start(&fresh_folder(), &QUICK).unwrap();
    let (address, database) = (server.address(), create_schema("regrown").await);
    let subscribe = |topic: &str, group: &str| match topic.ends_with("stored") {
        true => {
            let offsets = Inbox::new(topic).offsets(database.clone());
            KafkaSubscriber::with_offsets(options_at(&address), topic, group, offsets)
        }
        false => KafkaSubscriber::new(options_at(&address), topic, group),
    };
    let topics = ["regrown", "regrown-stored", "intact", "intact-stored"];
    let publisher = KafkaPublisher::new(options_at(&address));
    for topic in topics {
        create_topic(&address, topic, 1, 1, &[]).await;
        until_outcome(&publisher, &message(topic, "a", 0), None).await;
        let mut subscriber = subscribe(topic, topic);
        settle_in_order(0..1, &mut subscriber).await;
        until_committed_at(&address, topic, 1).await;
        subscriber.close().await;
    }

    server.kill().unwrap();
    for topic in &topics[..2] {
        let log = format!("data/{topic}-0/00000000000000000000.log");
        fs::write(server.folder().join(log), "").unwrap();
    }
    server.restart().unwrap();
    for topic in topics {
        until_led(&address, topic, 1).await;
        for n in 10..13 {
            until_outcome(&publisher, &message(topic, "a", n), None).await;
        }
    }
    for topic in &topics[2..] {
        assert_eq!(next_number(&mut subscribe(topic, topic)).await, 10);
    }
    // The same power failure can take the group's offsets, but not those in the database.
    for (topic, group) in [("regrown", "regrown"), ("regrown-stored", "without-offsets")] {
        let mut subscriber = subscribe(topic, group);
        let reason = until_stopped(&mut subscriber).await;
        assert!(reason.contains("was truncated"), "{reason}");
        run_remedy(&server, &reason).await;
        assert_eq!(next_number(&mut subscriber).await, 10);
    }
}
