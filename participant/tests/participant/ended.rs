//! The resource manager forgets committed transactions for which no call will follow.

use std::time::Duration;

use futures::future::join_all;
use unanimo_harness::wait_until;

use crate::support::{Call, World, transaction};

#[tokio::test]
async fn committed_transactions_are_forgotten_once_no_call_can_follow() {
    let world = World::new();
    let recorder = &world.recorder;
    let mut options = world.options();
    // The cluster confirms the position of the journal at intervals of 30 times the maximum backoff.
    options.retry_pause_max = Duration::from_millis(1);
    let (_participant, peer) = world.start_with(options.clone()).await;
    let [committed, aborted, prepared] = [1, 2, 3].map(transaction);
    recorder.fail_unavailable(Call::Forget, 2);
    for tx in [committed, aborted, prepared] {
        peer.yes(tx).await;
    }
    peer.abort(aborted).await.unwrap();
    peer.commit(committed).await.unwrap();
    wait_until("forgotten", async || recorder.is_forgotten(committed)).await;
    assert!(!recorder.is_forgotten(aborted) && !recorder.is_forgotten(prepared));
    // A duplicate Commit does not reach the resource manager.
    peer.commit(committed).await.unwrap();

    world.crash(0);
    let (_participant, peer) = world.start_with(options).await;
    peer.commit(committed).await.unwrap();
    peer.commit(prepared).await.unwrap();
    wait_until("forgotten after a restart", async || {
        recorder.is_forgotten(prepared)
    })
    .await;
    assert_eq!(recorder.violations(), [] as [&str; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_concurrent_commits_are_forgotten() {
    let world = World::new();
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(1);
    let (_participant, peer) = world.start_with(options).await;
    let peer = &peer;
    let commit = |tx| async move {
        peer.yes(tx).await;
        peer.commit(tx).await.unwrap();
        tx
    };
    for tx in join_all((1..=500).map(transaction).map(commit)).await {
        wait_until("forgotten", async || world.recorder.is_forgotten(tx)).await;
    }
}
