//! A process that keeps its heartbeat connection, and cannot log in again.

use tokio::time::timeout;
use unanimo_client::Decision;
use unanimo_participant::ResourceManager as _;

use crate::cluster::Shop;
use crate::processes::{Process, submit_bytes};
use crate::reserving_processes::{reserve, start_process};
use crate::support::{Plan, TIMEOUT, World, take_seat, transaction};

const ADDRESS: &str = "127.0.0.1:1";

/// Creates a user with the name of the world, and returns its connection string.
async fn add_user(world: &World) -> String {
    let create = format!("create user {} superuser", world.name);
    world.client.batch_execute(&create).await.unwrap();
    world.url.replace("postgres@", &format!("{}@", world.name))
}

async fn alter_user(world: &World, option: &str) {
    let alter = format!("alter user {} {option}", world.name);
    world.client.batch_execute(&alter).await.unwrap();
}

/// Kills the user's sessions that meet a condition.
async fn kill_sessions(world: &World, condition: &str) {
    let kill = format!(
        "select count(pg_terminate_backend(pid)) = 0 from pg_stat_activity where usename = '{}' and {condition}",
        world.name
    );
    world.wait_until(&kill).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transactions_of_a_locked_out_process_commit_at_another() {
    let (world, shop) = (World::new("locked_out").await, Shop::start().await);
    let locked_out = Process::start(&add_user(&world).await, shop.without_folder("locked_out", 1)).await;
    alter_user(&world, "nologin").await;
    kill_sessions(&world, "query not like '%into unanimo_processes%'").await;
    let other = Process::start(&world.url, shop.without_folder("locked_out", 2)).await;
    let buy = |seat| submit_bytes(&shop, [("locked_out", take_seat(seat))]);
    // Each transaction may go to either process.
    for submitted in (1..=20).map(buy).collect::<Vec<_>>() {
        let decision = timeout(TIMEOUT, submitted).await.expect("no failover");
        assert_eq!(decision.unwrap().unwrap(), Decision::Commit);
    }
    world.wait_until("select count(*) = 20 from seats").await;
    world
        .wait_until("select count(*) = 1 from unanimo_processes")
        .await;

    alter_user(&world, "login").await;
    world
        .wait_until("select count(*) = 2 from unanimo_processes")
        .await;
    other.kill();
    assert_eq!(buy(21).await.unwrap().unwrap(), Decision::Commit);
    locked_out.kill();
}

#[tokio::test]
async fn heartbeats_are_suspended_only_with_an_empty_pool_and_a_live_peer() {
    let world = World::new("empty_pool").await;
    let mut options = world.options();
    options.url = add_user(&world).await;
    let (manager, journal) = start_process(options, ADDRESS).await;
    let add_peer =
        "insert into unanimo_processes values ('test/empty_pool', '00000001', 'peer:1', 'infinity')";
    world.client.batch_execute(add_peer).await.unwrap();
    let operation = || Plan::new([&["select 1"], &[], &[]]).bytes();
    let redo = reserve(&manager, 1, operation()).await;
    alter_user(&world, "nologin").await;

    // The pool for operations has one connection: first in use, then idle.
    manager.prepare(transaction(2), operation()).await.unwrap_err();
    journal.heartbeat(ADDRESS).await.unwrap();
    manager.abort(transaction(1), Some(redo)).await.unwrap();
    journal.heartbeat(ADDRESS).await.unwrap();

    kill_sessions(&world, "application_name ~ '/[0-9a-f]{8}/[0-9a-f]{8}$'").await;
    manager.prepare(transaction(3), operation()).await.unwrap_err();
    let error = journal.heartbeat(ADDRESS).await.unwrap_err().to_string();
    assert!(error.contains("not permitted to log in"), "{error}");

    let set_peer = async |seen| {
        let update = format!("update unanimo_processes set seen = '{seen}' where address = 'peer:1'");
        world.client.batch_execute(&update).await.unwrap();
    };
    set_peer("epoch").await;
    journal.heartbeat(ADDRESS).await.unwrap();
    set_peer("infinity").await;
    alter_user(&world, "login").await;
    journal.heartbeat(ADDRESS).await.unwrap();
}
