//! A process that keeps its heartbeat connection, and cannot log in again.

use unanimo_participant::ResourceManager as _;

use crate::reserving_processes::{reserve, start_process};
use crate::support::{World, plan, transaction};

const ADDRESS: &str = "127.0.0.1:1";

#[tokio::test]
async fn heartbeats_are_suspended_only_with_an_empty_pool_and_a_live_peer() {
    let world = World::new("empty_pool").await;
    let mut options = world.options();
    options.url = world.add_user().await;
    let (manager, journal) = start_process(options, ADDRESS).await;
    let add_peer =
        "insert into unanimo_processes values ('test/empty_pool', '00000001', 'peer:1', 'infinity')";
    world.run(add_peer).await;
    let operation = || plan([&["select 1"], &[], &[]]);
    let redo = reserve(&manager, 1, operation()).await;
    world.allow_logins(false).await;

    // The pool for operations has one connection: first in use, then idle.
    manager.prepare(transaction(2), operation()).await.unwrap_err();
    journal.heartbeat(ADDRESS).await.unwrap();
    manager.abort(transaction(1), Some(redo)).await.unwrap();
    journal.heartbeat(ADDRESS).await.unwrap();

    world
        .kill_sessions("application_name ~ '/[0-9a-f]{8}/[0-9a-f]{8}$'")
        .await;
    manager.prepare(transaction(3), operation()).await.unwrap_err();
    let error = journal.heartbeat(ADDRESS).await.unwrap_err().to_string();
    assert!(error.contains("not permitted to log in"), "{error}");

    let set_peer = async |seen| {
        let update = format!("update unanimo_processes set seen = '{seen}' where address = 'peer:1'");
        world.run(&update).await;
    };
    set_peer("epoch").await;
    journal.heartbeat(ADDRESS).await.unwrap();
    set_peer("infinity").await;
    world.allow_logins(true).await;
    journal.heartbeat(ADDRESS).await.unwrap();
}
