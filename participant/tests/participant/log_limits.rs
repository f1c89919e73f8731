//! The log names the cause of a fault, and does not grow with the number of affected transactions.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use unanimo_client::Client;

use crate::interactive::call;
use crate::support::{Call, Failure, Log, World, eventually, transaction};

const TRANSACTIONS: usize = 50;

/// Checks that lines with this text exist, and at most ten for each ten seconds since `begun`.
fn assert_rate_limited(log: &Log, text: &str, begun: Instant) {
    let (lines, windows) = (log.count(text) as u64, 1 + begun.elapsed().as_secs() / 10);
    assert!((1..=10 * windows).contains(&lines), "{lines} lines with {text}");
}

#[tokio::test]
async fn an_outage_of_the_resource_manager_is_logged_with_a_rate_limit() {
    let (log, _capturing) = Log::start();
    let world = World::new();
    let (participant, peer) = world.start().await;
    let transactions = || (1..).take(TRANSACTIONS).map(transaction);
    for tx in transactions() {
        peer.yes(tx).await;
        world.recorder.fail_always(Call::Commit, tx, Failure::Unavailable);
    }
    let begun = Instant::now();
    let outage = async {
        eventually("all are stuck", || {
            participant.stuck_branches().len() == TRANSACTIONS
        })
        .await;
        transactions().for_each(|tx| world.recorder.stop_failing(tx));
        eventually("none is stuck", || participant.stuck_branches().is_empty()).await;
    };
    // The deliveries may time out.
    tokio::join!(join_all(transactions().map(|tx| peer.commit(tx))), outage);
    assert_rate_limited(&log, "keeps failing to finish a branch", begun);
    assert_rate_limited(&log, "no longer stuck", begun);
}

#[tokio::test]
async fn a_client_logs_a_hold_limit_once_and_failed_aborts_with_a_rate_limit() {
    let (log, _capturing) = Log::start();
    let (world, begun) = (World::new(), Instant::now());
    let (participant, _) = world.start().await;
    world.coordinator.refuse_aborts();
    let client = Client::connect("test".parse().unwrap(), [&world.coordinator.address]).unwrap();
    let timeout = world.options().joined_for_at_most + Duration::from_secs(60);
    for _ in 0..TRANSACTIONS {
        let dropped = client.begin(timeout).await.unwrap();
        call(dropped.layer(), &participant, "yes").await;
    }
    eventually("most aborts have failed", || {
        world.coordinator.aborts().len() > TRANSACTIONS / 2 && log.count("cannot abort") > 0
    })
    .await;
    assert_eq!(log.count("releases its work before"), 1);
    assert_rate_limited(&log, "cannot abort", begun);
}
