//! Relays whose server becomes read-only, and keeps its sessions.

use tokio::task::block_in_place;
use unanimo_harness::{MariaDbServer, PostgresServer};
use unanimo_service_database::servers::folder;

use super::broker::RefusingBroker;
use super::support::TestOutbox;

#[tokio::test(flavor = "multi_thread")]
async fn relays_follow_a_switchover_of_postgres() {
    let start = |name| block_in_place(|| PostgresServer::start(&folder(name), &[])).unwrap();
    let servers = ["demoted", "promoted"].map(start);
    let old = TestOutbox::in_schema("switched", servers[0].url("postgres")).await;
    let new = TestOutbox::in_schema("switched", servers[1].url("postgres")).await;
    let [first, second] = servers.each_ref().map(|server| server.port());
    let hosts = format!(":{first},127.0.0.1:{second}/");
    let both = TestOutbox {
        url: old.url.replace(&format!(":{first}/"), &hosts) + "&target_session_attrs=read-write",
        ..old.clone()
    };
    let broker = RefusingBroker::default();
    let _relays = [both.relay(&broker).await, both.relay(&broker).await];
    old.commit("a1").await;
    old.wait_for("select count(*) from unanimo_outbox", 0).await;

    let mut sql = old.connect().await;
    sql.run("alter system set default_transaction_read_only = on")
        .await;
    sql.run("select pg_reload_conf()").await;
    new.commit("a2").await;
    assert_eq!(broker.texts(2).await, ["a1", "a2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_leaves_a_mariadb_that_becomes_read_only() {
    let server = block_in_place(|| MariaDbServer::start(&folder("read-only"), &[])).unwrap();
    let world = TestOutbox::in_database("switched", server.url("")).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("a1").await;
    world.wait_for("select count(*) from unanimo_outbox", 0).await;

    let mut sql = world.connect().await;
    let relay = sql
        .number("select is_used_lock(concat('unanimo_outbox/', /*M! md5(database()) */ /*!80000 left(sha2(database(), 256), 32) */))")
        .await;
    sql.run("set global read_only = 1").await;
    let sessions = format!("select count(*) from information_schema.processlist where id = {relay}");
    world.wait_for(&sessions, 0).await;
}
