//! A process that keeps some of its connections, and cannot log in again.

use tokio::time::timeout;
use unanimo_participant::ResourceManager as _;

use crate::per_database::reserving_processes::ReservingProcess;
use crate::support::{TIMEOUT, World, commit, take_lamp, transaction, yes};

const ADDRESS: &str = "127.0.0.1:1";
const PEER: &str = "127.0.0.1:2";

#[tokio::test]
async fn heartbeats_are_suspended_only_with_a_live_peer() {
    let world = World::new("empty_pool").await;
    let mut options = world.options();
    options.url = world.add_user().await;
    let process = ReservingProcess::start_with(options, ADDRESS).await;
    world.allow_logins(false).await;
    process
        .manager
        .prepare(transaction(1), take_lamp())
        .await
        .unwrap_err();
    process.send_heartbeat(ADDRESS).await;

    let peer = ReservingProcess::start(&world, PEER).await;
    // Repeats, because the peer's heartbeat is overdue after a stall.
    let suspended = async {
        loop {
            peer.send_heartbeat(PEER).await;
            if let Err(error) = process.journal.heartbeat(ADDRESS).await {
                return error.to_string();
            }
        }
    };
    let error = timeout(TIMEOUT, suspended).await.unwrap();
    assert!(error.contains("ccount is locked"), "{error}");
    world.allow_logins(true).await;
    process.send_heartbeat(ADDRESS).await;
}

#[tokio::test]
async fn a_promise_keeps_its_connection_while_logins_fail() {
    let world = World::on_mariadb("irreplaceable").await;
    let mut options = world.options();
    (options.url, options.connections) = (world.add_user().await, 2);
    let manager = world.preparing_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    world.allow_logins(false).await;
    let refused = async |number| assert!(manager.prepare(transaction(number), take_lamp()).await.is_err());
    refused(2).await;
    // The first login occupies the pool's last slot.
    tokio::join!(refused(3), refused(4));
    commit(&manager, 1, redo).await;
    commit(&manager, 5, yes(&manager, 5, take_lamp()).await).await;
    assert_eq!(world.lamps().await.0, 18);
}
