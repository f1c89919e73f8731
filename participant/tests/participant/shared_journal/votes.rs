//! A process never refuses a transaction that another process has promised or committed.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;
use unanimo_core::Vote;
use unanimo_harness::wait_until;
use unanimo_participant::Participant;
use unanimo_participant::shared_journal::Lookup;

use super::{Journal, options, start};
use crate::join::join;
use crate::support::{FakeCoordinator, Peer, World, transaction};

#[tokio::test]
async fn a_process_that_voted_no_repeats_a_peers_later_yes() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_refusing, first) = start(&coordinator, journal.clone()).await;
    let (_promising, second) = start(&coordinator, journal).await;
    let promised = transaction(2);
    let refused = first.prepare(promised, "no").await.unwrap().vote;
    assert!(matches!(refused, Vote::No { .. }), "{refused}");
    for peer in [&second, &first] {
        assert_eq!(peer.prepare(promised, "x").await.unwrap().vote, Vote::Yes);
    }
}

#[tokio::test]
async fn a_busy_process_refuses_only_what_no_peer_has_promised() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (_busy, second) = start(&coordinator, journal.clone()).await;
    let [promised, new] = [2, 3].map(transaction);
    first.yes(promised).await;
    // The first lookup finds the peer still writing its promise.
    let by = Some("127.0.0.1:9".to_owned());
    let promise = journal
        .promises
        .lock()
        .unwrap()
        .insert(promised, Lookup::Held { by });
    let writing = async {
        wait_until("a lookup", async || journal.lookups.load(Ordering::Relaxed) > 0).await;
        journal
            .promises
            .lock()
            .unwrap()
            .insert(promised, promise.unwrap());
    };
    let (voted, ()) = tokio::join!(second.prepare(promised, "busy"), writing);
    assert_eq!(voted.unwrap().vote, Vote::Yes);
    assert_eq!(second.no(new, "busy").await, "busy: no connection");
}

#[tokio::test]
async fn a_panic_refuses_only_what_no_peer_has_promised() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (_panicking, second) = start(&coordinator, journal.clone()).await;
    let [promised, new] = [2, 3].map(transaction);
    first.yes(promised).await;
    assert_eq!(second.prepare(promised, "panic").await.unwrap().vote, Vote::Yes);
    let reason = second.no(new, "panic").await;
    assert!(reason.contains("panicked"), "{reason}");
}

#[tokio::test]
async fn a_committed_transaction_gets_no_refusal_at_its_deadline() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let mut options = options(&coordinator);
    options.vote_margin = Duration::from_secs(3600);
    let participant = Participant::start(options, journal.clone()).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    tokio::time::pause();
    // The deadline passes before the operation, or during the lookup after it.
    for (committed, remaining) in [(transaction(2), 0), (transaction(3), 1)] {
        let mut message = Peer::message(committed, Some("busy"));
        message.remaining = Duration::from_secs(remaining);
        let request = message.request_hash;
        journal
            .promises
            .lock()
            .unwrap()
            .insert(committed, Lookup::Committed { request });
        let (stalled, gate) = oneshot::channel();
        *journal.lookup_gate.lock().unwrap() = Some(gate);
        let mut voting = pin!(peer.prepare_message(&message));
        timeout(Duration::from_secs(2), &mut voting).await.unwrap_err();
        drop(stalled);
        assert_eq!(voting.await.unwrap().vote, Vote::Yes);
    }
}

#[tokio::test]
async fn a_commit_in_the_journal_outvotes_a_branch_that_begins_during_the_lookup() {
    let (world, journal) = (World::new(), Journal::new());
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    let committed = transaction(2);
    let request = Peer::message(committed, None).request_hash;
    journal
        .promises
        .lock()
        .unwrap()
        .insert(committed, Lookup::Committed { request });
    let (stalled, gate) = oneshot::channel();
    *journal.lookup_gate.lock().unwrap() = Some(gate);
    let joining = async {
        wait_until("a lookup", async || journal.lookups.load(Ordering::Relaxed) > 0).await;
        // A database does not check for the commit before a join.
        journal.promises.lock().unwrap().remove(&committed);
        join(&world, &participant, committed, "read").await.unwrap();
        drop(stalled);
    };
    let (voted, ()) = tokio::join!(peer.prepare_again(committed), joining);
    assert_eq!(voted.unwrap().vote, Vote::Yes);
}

#[tokio::test]
async fn a_long_reason_of_a_refused_promise_is_truncated() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal {
        refusal: Some("x".repeat(100_000)),
        ..Journal::new()
    };
    let (_participant, peer) = start(&coordinator, journal).await;
    let reason = peer.no(transaction(2), "x").await;
    assert!(
        reason.starts_with("xxx") && reason.len() < 2048,
        "{} bytes",
        reason.len()
    );
}
