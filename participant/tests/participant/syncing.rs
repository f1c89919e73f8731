//! A resource manager with group commit.

use tokio::task::JoinHandle;
use tonic::Status;
use unanimo_harness::wait_until;
use unanimo_participant::TransactionId;

use crate::support::{Call, Peer, World, transaction};

fn world() -> World {
    let world = World::new();
    world.recorder.group_commits();
    world
}

fn spawn_commit(peer: &Peer, transaction: TransactionId) -> JoinHandle<Result<(), Status>> {
    let peer = peer.clone();
    tokio::spawn(async move { peer.commit(transaction).await })
}

#[tokio::test]
async fn commits_are_acknowledged_after_one_shared_sync() {
    let world = world();
    let recorder = &world.recorder;
    let (_participant, peer) = world.start().await;
    let transactions = [1, 2, 3].map(transaction);
    for tx in transactions {
        peer.yes(tx).await;
    }
    recorder.hold(Call::Sync);
    recorder.fail_unavailable(Call::Sync, 1);
    let commits = transactions.map(|tx| spawn_commit(&peer, tx));
    wait_until("syncing", async || recorder.syncs() == 1).await;
    assert!(transactions.iter().all(|tx| recorder.applied(*tx) == 1));
    assert!(commits.iter().all(|commit| !commit.is_finished()));
    // The blocked sync fails, and its retry succeeds.
    recorder.release(Call::Sync);
    for commit in commits {
        commit.await.unwrap().unwrap();
        assert!(transactions.iter().all(|tx| recorder.is_durable(*tx)));
    }
    assert_eq!(recorder.syncs(), 2);
}

#[tokio::test]
async fn a_commit_during_a_sync_waits_for_the_next_one() {
    let world = world();
    let recorder = &world.recorder;
    let (_participant, peer) = world.start().await;
    let [first, second] = [1, 2].map(transaction);
    peer.yes(first).await;
    peer.yes(second).await;
    recorder.hold(Call::Sync);
    let early = spawn_commit(&peer, first);
    wait_until("syncing", async || recorder.syncs() == 1).await;
    let late = spawn_commit(&peer, second);
    wait_until("committed", async || recorder.applied(second) == 1).await;
    recorder.release(Call::Sync);
    early.await.unwrap().unwrap();
    late.await.unwrap().unwrap();
    assert!(recorder.is_durable(second), "acknowledged commit is not durable");
    assert_eq!(recorder.syncs(), 2);
}

#[tokio::test]
async fn an_unsynced_commit_is_redone_after_a_crash() {
    let world = world();
    let recorder = &world.recorder;
    let (_crashed, peer) = world.start().await;
    let tx = transaction(1);
    peer.yes(tx).await;
    recorder.hold(Call::Sync);
    let commit = spawn_commit(&peer, tx);
    wait_until("syncing", async || recorder.syncs() == 1).await;
    assert!(!commit.is_finished(), "commit acknowledged before sync");
    world.crash(0);
    assert_eq!(recorder.applied(tx), 0);

    let (participant, peer) = world.start().await;
    assert_eq!(participant.statistics().recovered_in_doubt, 1);
    assert_eq!(recorder.holds(), [tx]);
    peer.commit(tx).await.unwrap();
    assert!(recorder.is_durable(tx));
}

#[tokio::test]
async fn a_shutdown_syncs_pending_commits() {
    let world = world();
    let recorder = &world.recorder;
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    peer.yes(tx).await;
    let commit = spawn_commit(&peer, tx);
    wait_until("committed", async || recorder.applied(tx) == 1).await;
    participant.shutdown().await;
    assert!(recorder.is_durable(tx));
    commit.await.unwrap().unwrap();
    world.crash(0);
    let (participant, _) = world.start().await;
    assert_eq!(participant.statistics().recovered_in_doubt, 0);
}

/// R10: a repeated forced write could report success for data that the failed one has lost.
#[tokio::test]
async fn a_shutdown_does_not_repeat_a_failed_sync() {
    let world = world();
    let recorder = &world.recorder;
    let (participant, peer) = world.start().await;
    let [first, second] = [1, 2].map(transaction);
    peer.yes(first).await;
    peer.yes(second).await;
    recorder.hold(Call::Sync);
    recorder.fail_broken(Call::Sync);
    let _early = spawn_commit(&peer, first);
    wait_until("syncing", async || recorder.syncs() == 1).await;
    let _late = spawn_commit(&peer, second);
    wait_until("committed", async || recorder.applied(second) == 1).await;
    recorder.release(Call::Sync);
    participant.stopped().await;
    participant.shutdown().await;
    assert_eq!(recorder.syncs(), 1);
}
