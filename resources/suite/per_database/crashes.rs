//! Crashes of the database server, and of its machine.

use unanimo_harness::Proxy;
use unanimo_participant::{ResourceError, ResourceManager};

use super::silence_for_a_minute;
use crate::admin::start_own_server;
use crate::dialect::Options;
use crate::suite::support::{SELL, World, commit, operation, take_lamp, transaction, yes};

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_server_keeps_its_promises() {
    let (mut server, url) = start_own_server();
    let mut reserved = World::at(&url, "reserved").await;
    let mut prepared = World::at(&url, "prepared").await;
    let (reserving, preparing) = (reserved.reserving().await, prepared.preparing().await);
    let a = yes(&reserving, 1, take_lamp()).await;
    let b = yes(&reserving, 2, take_lamp()).await;
    let c = yes(&preparing, 3, take_lamp()).await;
    let d = yes(&preparing, 4, operation(&[SELL])).await;
    yes(&reserving, 5, take_lamp()).await;
    server.kill().unwrap();
    for error in [
        reserving.prepare(transaction(6), take_lamp()).await.unwrap_err(),
        preparing.prepare(transaction(6), take_lamp()).await.unwrap_err(),
    ] {
        assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    }
    server.restart().unwrap();
    // Decides first in this run, which still has the branches in memory, and then in the next run, which does
    // not.
    commit(&reserving, 1, a.clone()).await;
    reserving.abort(transaction(5), None).await.unwrap();
    commit(&preparing, 3, c.clone()).await;
    let (reserving, preparing) = (reserved.reserving().await, prepared.preparing().await);
    assert_eq!(reserving.prepared().await.unwrap(), [transaction(2)]);
    assert_eq!(preparing.prepared().await.unwrap(), [transaction(4)]);
    for (number, redo) in [(1, a), (2, b)] {
        commit(&reserving, number, redo).await;
    }
    for (number, redo) in [(3, c), (4, d)] {
        commit(&preparing, number, redo).await;
    }
    reserved.reconnect().await;
    prepared.reconnect().await;
    assert_eq!(reserved.lamps().await, (18, 2));
    assert_eq!(
        (prepared.lamps().await, prepared.count_prepared().await),
        ((19, 1), 0)
    );
}

async fn commit_around_a_silence<M: ResourceManager>(
    name: &str,
    start: impl AsyncFn(&World, Options) -> M,
) -> (i64, i64) {
    let world = World::new(name).await;
    let (proxy, url) = Proxy::for_url(&world.url).await;
    let manager = start(
        &world,
        Options {
            url,
            ..world.options()
        },
    )
    .await;
    commit(&manager, 1, yes(&manager, 1, take_lamp()).await).await;
    silence_for_a_minute(&proxy).await;
    commit(&manager, 2, yes(&manager, 2, take_lamp()).await).await;
    world.lamps().await
}

#[tokio::test]
async fn dead_idle_connections_fail_no_operation() {
    assert_eq!(
        commit_around_a_silence("dead_idle", World::preparing_with).await,
        (18, 0)
    );
}

#[tokio::test]
async fn dead_idle_connections_fail_no_reservation() {
    assert_eq!(
        commit_around_a_silence("dead_idle_reserving", World::reserving_with).await,
        (18, 2)
    );
}
