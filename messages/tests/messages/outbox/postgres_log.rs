//! The relay with PostgreSQL's logical replication (`follow_log`).

use std::time::Duration;

use unanimo_harness::Log;
use unanimo_messages::{Relay, RelayOptions};

use super::broker::RefusingBroker;
use super::support::{RELAY, RESTORE, TestOutbox};

/// Counts the relay's replication slots.
const SLOTS: &str = "select count(*) from pg_replication_slots \
                     where starts_with(slot_name::text, 'unanimo_outbox_' || 'unanimo_outbox'::regclass::oid::text || '_')";

fn options(world: &TestOutbox) -> RelayOptions {
    let mut options = world.options();
    options.follow_log = true;
    // The polling interval is longer than the test, so that only logical replication can trigger a read.
    options.log_pause = Duration::from_secs(3600);
    options
}

/// Waits until logical replication is active, and the relay has stopped polling.
async fn wait_until_idle(world: &TestOutbox) {
    // Checks the slot first, because on a busy machine the relay may also be idle for 0.3 s between two
    // polls.
    let confirmed_slots = format!("{SLOTS} and confirmed_flush_lsn is not null");
    world.wait_for(&confirmed_slots, 1).await;
    let idle_relays = format!(
        "select count(*) from pg_stat_activity where state = 'idle' \
         and state_change < clock_timestamp() - interval '0.3 s' and pid in ({RELAY})"
    );
    world.wait_for(&idle_relays, 1).await;
}

#[tokio::test]
async fn logical_replication_wakes_the_relay_and_stopping_drops_the_slot() {
    let world = TestOutbox::logical("log_wakes").await;
    let broker = RefusingBroker::default();
    let relay = Relay::start(options(&world), broker.clone()).await.unwrap();
    for count in 1..=5 {
        wait_until_idle(&world).await;
        world.commit(&format!("a{count}")).await;
        assert_eq!(broker.texts(count).await.len(), count);
    }
    world.wait_for(SLOTS, 1).await;
    relay.stop().await;
    world.wait_for(SLOTS, 0).await;
}

#[tokio::test]
async fn a_branch_in_doubt_delays_logical_replication_but_no_other_message() {
    let world = TestOutbox::logical("log_in_doubt").await;
    let broker = RefusingBroker::default();
    let mut sql = world.connect().await;
    sql.run("begin").await;
    sql.send("a1").await.unwrap();
    sql.run("prepare transaction 'log_in_doubt_1'").await;
    let _relay = Relay::start(options(&world), broker.clone()).await.unwrap();
    world.commit("b2").await;
    assert_eq!(broker.texts(1).await, ["b2"], "the relay must poll");
    sql.run("commit prepared 'log_in_doubt_1'").await;
    assert_eq!(broker.texts(2).await, ["b2", "a1"]);

    wait_until_idle(&world).await;
    sql.run("begin").await;
    sql.send("a3").await.unwrap();
    sql.run("prepare transaction 'log_in_doubt_2'").await;
    world.commit("b4").await;
    assert_eq!(broker.texts(3).await[2], "b4");
    wait_until_idle(&world).await;
    sql.run("commit prepared 'log_in_doubt_2'").await;
    assert_eq!(broker.texts(4).await[3], "a3");
}

#[tokio::test]
async fn a_relay_follows_the_log_of_a_recreated_table() {
    let world = TestOutbox::logical("log_recreated").await;
    let broker = RefusingBroker::default();
    let _relay = Relay::start(options(&world), broker.clone()).await.unwrap();
    wait_until_idle(&world).await;
    let publish = "alter publication unanimo_outbox_log_recreated add table unanimo_outbox";
    world.connect().await.run(&format!("{RESTORE}; {publish}")).await;
    world.commit("a3").await;
    assert_eq!(broker.texts(1).await[0], "a2");
    assert_eq!(broker.texts(2).await, ["a2", "a3"]);
    world.wait_for(SLOTS, 1).await;
}

#[tokio::test]
async fn a_relay_without_logical_replication_polls_and_reports_why() {
    Log::of_process();
    let world = TestOutbox::postgres("log_replica").await;
    let broker = RefusingBroker::default();
    let _relay = Relay::start(options(&world), broker.clone()).await.unwrap();
    world.commit("a1").await;
    assert_eq!(broker.texts(1).await, ["a1"]);
    Log::of_process()
        .wait_for(&["logical replication failed", "wal_level is replica: set it"])
        .await;
    let world = TestOutbox::mariadb("log_mariadb").await;
    let error = Relay::start(options(&world), broker).await.unwrap_err();
    assert!(error.to_string().contains("leave out follow_log"), "{error}");
}
