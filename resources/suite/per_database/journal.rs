//! The journal in the database: restarts of the server, and data that differs from what the cluster has seen
//! (R11).

use std::process::Command;

use unanimo_client::Decision;
use unanimo_participant::StopReason;

use super::Kind;
use crate::admin::{POSITION, RECORDS, start_own_server, start_server_with_logs};
use crate::suite::cluster::{Process, Shop, submit_bytes};
use crate::suite::support::{LOCK_SOFAS, RowLock, TIMEOUT, World, operation};

const KIND: Kind = Kind::WITHOUT_FOLDER[0];

/// Buys lamps one after the other. Waits until the last commit is acknowledged, so that the cluster knows the
/// journal's position.
pub(crate) async fn buy_lamps(world: &World, shop: &Shop, count: usize) {
    for _ in 0..count {
        let submitted = submit_bytes(shop, [(world.name.as_str(), KIND.buy_lamp(&[]))]);
        assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    }
    world
        .wait_until(&format!("select count(*) = 0 from {RECORDS}"))
        .await;
}

/// Waits until the process stops.
pub(crate) async fn stop_reason(process: &Process) -> StopReason {
    tokio::time::timeout(TIMEOUT, process.participant.stopped())
        .await
        .unwrap()
}

pub(crate) async fn expect_outdated(process: Process) {
    let reason = stop_reason(&process).await;
    assert!(matches!(reason, StopReason::Outdated { .. }), "{reason}");
    process.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_database_backup_is_refused() {
    let (mut server, url) = start_own_server();
    let (mut world, shop) = (World::at(&url, "copied").await, Shop::start().await);
    let process = KIND.start(&world.url, shop.without_folder("copied", 1)).await;
    buy_lamps(&world, &shop, 3).await;
    server.kill().unwrap();
    let (data, copy) = (server.folder().join("data"), server.folder().join("copy"));
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());

    // A restart with the same data does not stop the participant.
    server.restart().unwrap();
    world.reconnect().await;
    buy_lamps(&world, &shop, 3).await;
    let position = world.number(POSITION).await;
    assert!(
        position >= 6,
        "each promise must advance the position: {position}"
    );
    // A killed PostgreSQL would leak its shared memory, because the next start finds it only through the data
    // that is replaced here.
    server.stop().unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    server.restart().unwrap();
    expect_outdated(process).await;
    expect_outdated(
        KIND.start_unregistered(&world.url, shop.without_folder("copied", 2))
            .await,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_of_the_same_name_on_another_database_is_refused() {
    let (one, other) = (
        World::new("one_database").await,
        World::new("other_database").await,
    );
    let shop = Shop::start().await;
    let first = KIND.start(&one.url, shop.without_folder(&one.name, 1)).await;
    buy_lamps(&one, &shop, 2).await;
    // The other database has no promises.
    expect_outdated(
        KIND.start_unregistered(&other.url, shop.without_folder(&one.name, 2))
            .await,
    )
    .await;
    buy_lamps(&one, &shop, 2).await;
    assert_eq!(one.lamps().await, (16, 4));
    first.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promise_outlives_a_restart_of_the_server() {
    let (mut server, url) = start_server_with_logs();
    let (mut world, shop) = (World::at(&url, "restarted").await, Shop::start().await);
    // The other participant's server keeps running.
    let elsewhere = World::new("running").await;
    let process = KIND.start(&world.url, shop.without_folder("restarted", 1)).await;
    let other = KIND
        .start(&elsewhere.url, shop.without_folder("running", 2))
        .await;
    let sofas = RowLock::take(&elsewhere, LOCK_SOFAS).await;
    let branches = [
        ("restarted", KIND.buy_lamp(&[])),
        ("running", operation(&[LOCK_SOFAS])),
    ];
    let submitted = submit_bytes(&shop, branches);
    KIND.wait_for_promises(&world, "restarted", 1).await;
    server.kill().unwrap();
    server.restart().unwrap();
    sofas.release().await;
    // The Yes is from a generation before the server's restart, so the leader requests the vote again.
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.reconnect().await;
    KIND.wait_for_promises(&world, "restarted", 0).await;
    buy_lamps(&world, &shop, 2).await;
    assert_eq!(world.lamps().await, (17, 3));
    process.kill();
    other.kill();
}
