//! The locks of keys: whom they block, how many a transaction may have, and how long they last.

use tokio::task::{JoinHandle, block_in_place};
use tokio::time::timeout;
use unanimo_harness::{MariaDbServer, PostgresServer};
use unanimo_messages::{Event, Outbox};
use unanimo_service_database::servers::{TIMEOUT, folder};

use super::broker::RefusingBroker;
use super::support::{Connection, TestOutbox, event, on_both_databases};

on_both_databases![
    senders_without_a_common_key_do_not_wait_for_each_other,
    a_sender_that_has_waited_for_a_rollback_blocks_no_other_key,
    the_relay_deletes_the_rows_of_unlocked_keys,
];

const KEYS: &str = "select count(distinct hash) from unanimo_outbox_keys";

/// Begins a transaction that sends one message for each of `count` keys.
async fn send_keys(world: &TestOutbox, prefix: &str, count: usize) -> Connection {
    let (mut sql, outbox) = (world.connect().await, Outbox::new("orders"));
    sql.run("begin").await;
    for number in 0..count {
        let key = &format!("{prefix}-{number}");
        let sent = timeout(TIMEOUT, sql.send_event(&outbox, Event { key, ..event("a1") })).await;
        sent.expect("the send waits").unwrap();
    }
    sql
}

/// Begins a transaction that sends this message, and returns when the server shows that it waits for a lock.
async fn send_blocked(world: &TestOutbox, text: &'static str) -> JoinHandle<Connection> {
    let mut sql = world.connect().await;
    let waiting = match sql {
        Connection::Postgres(_) => {
            let id = sql.number("select pg_backend_pid()").await;
            format!("select cardinality(pg_blocking_pids({id}))")
        }
        // Not `innodb_trx`, which the server refreshes only if no test has read it for a tenth of a second.
        Connection::MariaDb(_) => {
            sql.run("set innodb_lock_wait_timeout = 3600").await;
            let id = sql.number("select connection_id()").await;
            format!(
                "select count(*) from information_schema.processlist where id = {id} and time >= 2 \
                 and info like 'insert into unanimo_outbox_keys%'"
            )
        }
    };
    sql.run("begin").await;
    let sending = tokio::spawn(async move {
        sql.send(text).await.unwrap();
        sql
    });
    world.wait_for(&waiting, 1).await;
    sending
}

/// So many keys that some have the same slot on MariaDB.
async fn senders_without_a_common_key_do_not_wait_for_each_other(world: TestOutbox) {
    let mut north = send_keys(&world, "north", 300).await;
    send_keys(&world, "south", 300).await.run("commit").await;
    north.run("commit").await;
    assert_eq!(north.number("select count(*) from unanimo_outbox").await, 600);
}

async fn a_sender_that_has_waited_for_a_rollback_blocks_no_other_key(world: TestOutbox) {
    let mut first = world.connect().await;
    first.run("begin").await;
    first.send("a1").await.unwrap();
    let second = send_blocked(&world, "a2").await;
    first.run("rollback").await;
    let mut second = second.await.unwrap();
    send_keys(&world, "other", 20).await.run("commit").await;
    second.run("commit").await;
}

async fn the_relay_deletes_the_rows_of_unlocked_keys(world: TestOutbox) {
    send_keys(&world, "many", 1100).await.run("commit").await;
    world.commit("a1").await;
    let mut open = world.connect().await;
    open.run("begin").await;
    open.send("a2").await.unwrap();
    let _relay = world.relay(&RefusingBroker::default()).await;
    world.wait_for(KEYS, 1).await;
    let blocked = send_blocked(&world, "a3").await;
    open.run("commit").await;
    blocked.await.unwrap().run("commit").await;
}

/// With the smallest lock table that the server allows, which has room for about a thousand locks.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_sends_more_keys_than_postgresql_has_locks() {
    let settings = [("max_locks_per_transaction", "10"), ("max_connections", "10")];
    let server = block_in_place(|| PostgresServer::start(&folder("few-locks"), &settings)).unwrap();
    let world = TestOutbox::in_schema("few_locks", server.url("postgres")).await;
    let mut sql = send_keys(&world, "invoice", 5000).await;
    assert!(sql.number("select count(*) from pg_locks").await < 100);
    sql.run("commit").await;
    assert_eq!(sql.number(KEYS).await, 5000);
}

/// The row of the key `a` exists before its branch, and that of `b` does not. The table lacks the columns for
/// headers.
async fn branches_keep_their_keys(world: &TestOutbox, crash: impl FnOnce()) {
    let downgrade = "alter table unanimo_outbox drop column content_type, drop column headers";
    world.connect().await.run(downgrade).await;
    world.commit("a1 c2").await;
    let commits = [
        world.connect().await.prepare("first", "a3").await,
        world.connect().await.prepare("second", "b4").await,
    ];
    world.commit("c5").await;
    block_in_place(crash);

    timeout(TIMEOUT, world.create_tables()).await.unwrap();
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.wait_for(KEYS, 1).await;
    let blocked = [send_blocked(world, "a6").await, send_blocked(world, "b7").await];
    world.commit("d8").await;
    for (commit, blocked) in commits.iter().zip(blocked) {
        world.connect().await.run(commit).await;
        blocked.await.unwrap().run("commit").await;
    }
    let mut texts = broker.texts(8).await;
    texts.sort_by_key(|text| text.as_bytes()[0]);
    assert_eq!(texts, ["a1", "a3", "a6", "b4", "b7", "c2", "c5", "d8"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_keeps_its_key_across_a_crash_of_postgresql() {
    let start = || {
        PostgresServer::start(
            &folder("postgres-branches"),
            &[("max_prepared_transactions", "2")],
        )
    };
    let mut server = block_in_place(start).unwrap();
    let world = TestOutbox::in_schema("crashed", server.url("postgres")).await;
    branches_keep_their_keys(&world, || {
        server.kill().unwrap();
        server.restart().unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_keeps_its_key_across_a_crash_of_mariadb() {
    let mut server = block_in_place(|| MariaDbServer::start(&folder("mariadb-branches"), &[])).unwrap();
    let world = TestOutbox::in_database("crashed", server.url("")).await;
    branches_keep_their_keys(&world, || {
        server.kill().unwrap();
        server.restart().unwrap();
    })
    .await;
}
