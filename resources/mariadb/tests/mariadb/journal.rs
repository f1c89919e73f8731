//! The journal in the database: restarts of the server, and data that differs from what the cluster has seen
//! (R11).

use std::process::Command;

use unanimo_client::Decision;
use unanimo_participant::StopReason;

use crate::cluster::Shop;
use crate::processes::{Process, commit, lock_sofas, submit, take_sofa, wait_for_promises};
use crate::support::{TIMEOUT, World, start_server, take_lamp};

async fn take_lamps(shop: &Shop, name: &str, count: usize) {
    for _ in 0..count {
        let submitted = submit(shop, &[(name, take_lamp())]).await.unwrap();
        assert_eq!(submitted.unwrap(), Decision::Commit);
    }
}

/// Waits until the process stops.
async fn stop_reason(process: &Process) -> StopReason {
    tokio::time::timeout(TIMEOUT, process.participant.stopped())
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_database_backup_is_refused() {
    let mut server = start_server(&[]);
    let world = World::at(&server.url(""), "copied").await;
    let shop = Shop::start().await;
    let process = Process::start(&world.url, shop.without_folder("copied", 1)).await;
    take_lamps(&shop, "copied", 3).await;
    server.kill().unwrap();
    let (data, copy) = (server.folder().join("data"), server.folder().join("copy"));
    let copied = Command::new("cp")
        .arg("-a")
        .args([&data, &copy])
        .status()
        .unwrap();
    assert!(copied.success());

    // A restart with the same data does not stop the participant.
    server.restart().unwrap();
    take_lamps(&shop, "copied", 3).await;
    wait_for_promises(&world, "copied", 0).await;
    server.kill().unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    server.restart().unwrap();
    let reason = stop_reason(&process).await;
    assert!(matches!(reason, StopReason::Outdated { .. }), "{reason}");
    process.kill();
    let next = Process::start_unregistered(&world.url, shop.without_folder("copied", 2)).await;
    let reason = stop_reason(&next).await;
    assert!(matches!(reason, StopReason::Outdated { .. }), "{reason}");
    next.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promise_outlives_a_restart_of_the_server() {
    // Enables the binary log, so that the restart has to recover that log too.
    let mut server = start_server(&[
        ("log-bin", "log"),
        ("binlog-format", "mixed"),
        ("sync-binlog", "1"),
    ]);
    let world = World::at(&server.url(""), "restarted").await;
    // The other participant's server keeps running.
    let elsewhere = World::new("elsewhere").await;
    let shop = Shop::start().await;
    let process = Process::start(&world.url, shop.without_folder("restarted", 1)).await;
    let other = Process::start(&elsewhere.url, shop.without_folder("elsewhere", 2)).await;
    let sofas = lock_sofas(&elsewhere).await;
    let submitted = submit(
        &shop,
        &[("restarted", take_lamp()), ("elsewhere", take_sofa(false))],
    );
    wait_for_promises(&world, "restarted", 1).await;
    server.kill().unwrap();
    server.restart().unwrap();
    commit(sofas).await;
    // The Yes is from a generation before the server's restart, so the leader requests the vote again.
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    wait_for_promises(&world, "restarted", 0).await;
    take_lamps(&shop, "restarted", 2).await;
    wait_for_promises(&world, "restarted", 0).await;
    assert_eq!(world.lamps().await, (17, 3));
    process.kill();
    other.kill();
}
