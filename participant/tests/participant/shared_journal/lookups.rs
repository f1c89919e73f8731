//! Lookups in the journal are bounded.

use std::sync::atomic::Ordering;

use futures::future::{select_all, try_join_all};
use unanimo_harness::{Log, wait_until};
use unanimo_participant::Bytes;
use unanimo_participant::shared_journal::Lookup;
use unanimo_proto::ErrorReason;

use super::{Journal, start};
use crate::support::{FakeCoordinator, commit_hash, reason, transaction};

#[tokio::test]
async fn an_unreadable_promise_does_not_flood_the_log() {
    let log = Log::of_thread();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let promised = Lookup::Promised {
        witness: journal.state.lock().unwrap().witness,
        record: Bytes::from_static(b"of a later version"),
    };
    journal.promises.lock().unwrap().insert(transaction(1), promised);
    tokio::select! {
        committed = peer.commit(transaction(1)) => panic!("{committed:?}"),
        () = wait_until("many lookups", async || journal.lookups.load(Ordering::Relaxed) > 100) => {}
    }
    let logged = log.count(&["cannot read a promise"]);
    assert!((1..=60).contains(&logged), "{logged}");
}

#[tokio::test]
async fn messages_that_queue_too_long_for_a_lookup_are_refused() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let transactions = (1..=33).map(transaction);
    let request = commit_hash();
    let committed = transactions.clone().map(|id| (id, Lookup::Committed { request }));
    journal.promises.lock().unwrap().extend(committed);
    let stall = journal.disk.lock().await;
    let (refused, _, admitted) = select_all(transactions.map(|id| Box::pin(peer.commit(id)))).await;
    assert_eq!(reason(&refused.unwrap_err()), Some(ErrorReason::Overloaded));
    assert_eq!(journal.lookups.load(Ordering::Relaxed), 32);
    drop(stall);
    try_join_all(admitted).await.unwrap();
}

#[tokio::test]
async fn messages_that_wait_for_a_holder_do_not_block_other_lookups() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let transactions = (1..=32).map(transaction);
    let held = transactions.clone().map(|id| (id, Lookup::Held { by: None }));
    journal.promises.lock().unwrap().extend(held);
    let other = async {
        wait_until("all are looked up", async || {
            journal.lookups.load(Ordering::Relaxed) >= 32
        })
        .await;
        peer.abort(transaction(33)).await
    };
    tokio::select! {
        ended = try_join_all(transactions.map(|id| peer.abort(id))) => panic!("{ended:?}"),
        aborted = other => aborted.unwrap(),
    }
}
