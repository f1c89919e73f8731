//! The log names the cause of a fault, and does not grow with the number of affected transactions.

use std::time::{Duration, Instant};

use futures::future::join_all;
use unanimo_client::Client;
use unanimo_harness::{Log, wait_until};

use crate::interactive::call;
use crate::support::{Call, Failure, World, transaction};

const TRANSACTIONS: usize = 50;

#[tokio::test]
async fn an_outage_of_the_resource_manager_is_logged_with_a_rate_limit() {
    let log = Log::of_thread();
    let world = World::new();
    let (participant, peer) = world.start().await;
    let transactions = || (1..).take(TRANSACTIONS).map(transaction);
    for tx in transactions() {
        peer.yes(tx).await;
        world.recorder.fail_always(Call::Commit, tx, Failure::Unavailable);
    }
    let begun = Instant::now();
    let outage = async {
        wait_until("all are stuck", async || {
            participant.stuck_branches().len() == TRANSACTIONS
        })
        .await;
        transactions().for_each(|tx| world.recorder.stop_failing(tx));
        wait_until("none is stuck", async || participant.stuck_branches().is_empty()).await;
    };
    // The deliveries may time out.
    tokio::join!(join_all(transactions().map(|tx| peer.commit(tx))), outage);
    log.assert_rate_limited(&["keeps failing to finish a branch"], begun);
    log.assert_rate_limited(&["no longer stuck"], begun);
}

#[tokio::test]
async fn a_client_logs_a_hold_limit_once_and_failed_aborts_with_a_rate_limit() {
    let log = Log::of_thread();
    let (world, begun) = (World::new(), Instant::now());
    let (participant, _) = world.start().await;
    world.coordinator.refuse_aborts();
    let client = Client::connect("test".parse().unwrap(), [&world.coordinator.address]).unwrap();
    let timeout = world.options().joined_for_at_most + Duration::from_secs(60);
    for _ in 0..TRANSACTIONS {
        let dropped = client.begin(timeout).await.unwrap();
        call(dropped.layer(), &participant, "yes").await;
    }
    wait_until("most aborts have failed", async || {
        world.coordinator.aborts().len() > TRANSACTIONS / 2 && log.count(&["cannot abort"]) > 0
    })
    .await;
    assert_eq!(log.count(&["releases its work before"]), 1);
    log.assert_rate_limited(&["cannot abort"], begun);
}
