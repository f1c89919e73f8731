//! Messages are forwarded to the process that holds their branch.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpListener;
use unanimo_core::Vote;
use unanimo_harness::{Proxy, wait_until};
use unanimo_participant::Participant;
use unanimo_participant::shared_journal::Lookup;

use super::{Journal, options, serve, serve_holder, start};
use crate::join::{join, vote};
use crate::support::{FakeCoordinator, Peer, World, transaction};

#[tokio::test]
async fn a_process_that_has_refused_forwards_an_abort_to_the_holder() {
    let (world, journal) = (World::new(), Journal::new());
    let (holder, _) = start(&world.coordinator, journal.clone()).await;
    let (refusing, peer) = start(&world.coordinator, journal.clone()).await;
    let aborted = transaction(2);
    join(&world, &holder, aborted, "x").await.unwrap();
    join(&world, &refusing, aborted, "no").await.unwrap_err();
    serve_holder(&holder, &journal, aborted).await;
    peer.abort(aborted).await.unwrap();
    assert_eq!(holder.statistics().in_flight, 0);
}

#[tokio::test]
async fn a_process_that_has_relayed_an_abort_refuses_a_late_prepare() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_relaying, peer) = start(&coordinator, journal.clone()).await;
    let (holder, _) = start(&coordinator, Journal::new()).await;
    let aborted = transaction(2);
    serve_holder(&holder, &journal, aborted).await;
    peer.abort(aborted).await.unwrap();
    journal.promises.lock().unwrap().remove(&aborted);
    assert_eq!(peer.no(aborted, "x").await, "the transaction is aborted");
}

#[tokio::test]
async fn a_process_that_has_replaced_the_holder_votes_on_the_operation() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_asked, peer) = start(&coordinator, journal.clone()).await;
    // The replacement's journal lists no holder.
    let (replacement, _) = start(&coordinator, Journal::new()).await;
    serve_holder(&replacement, &journal, transaction(2)).await;
    let voted = peer
        .prepare_message(&Peer::message(transaction(2), Some("read")))
        .await;
    assert_eq!(voted.unwrap().vote, Vote::ReadOnly);
}

#[tokio::test]
async fn a_process_forwards_nothing_to_its_own_address() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options(&coordinator);
    options.address = listener.local_addr().unwrap().to_string();
    options.acknowledge_within = Duration::from_secs(60);
    let (held, by) = (transaction(2), Some(options.address.clone()));
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    let peer = Peer::new(&Participant::start(options, journal.clone()).await.unwrap());
    let release = async {
        wait_until("polling", async || journal.lookups.load(Ordering::Relaxed) > 3).await;
        journal.promises.lock().unwrap().remove(&held);
    };
    tokio::select! {
        _ = listener.accept() => panic!("the process has called itself"),
        (acknowledged, ()) = async { tokio::join!(peer.abort(held), release) } => acknowledged.unwrap(),
    }
}

#[tokio::test]
async fn a_frozen_holder_delays_a_branch_only_until_its_deadline() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (participant, peer) = start(&coordinator, journal.clone()).await;
    // The kernel accepts connections, but no task reads from them.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let by = Some(frozen.local_addr().unwrap().to_string());
    let held = transaction(2);
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    let mut message = Peer::message(held, Some("x"));
    message.remaining = Duration::from_millis(200);
    // The call may time out before the branch votes No.
    let _ = peer.prepare_message(&message).await;
    wait_until("the branch has ended", async || {
        participant.statistics().in_flight == 0
    })
    .await;
}

#[tokio::test]
async fn a_forwarded_message_is_answered_once_its_frozen_holder_has_lost_the_branch() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (prepared, aborted) = (transaction(2), transaction(3));
    for held in [prepared, aborted] {
        let by = Some(frozen.local_addr().unwrap().to_string());
        journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    }
    let fence = async |held| {
        let connection = frozen.accept().await.unwrap();
        journal.promises.lock().unwrap().remove(&held);
        connection
    };
    let message = Peer::message(prepared, Some("x"));
    let (voted, _open) = tokio::join!(peer.prepare_message(&message), fence(prepared));
    assert_eq!(voted.unwrap().vote, Vote::Yes);
    let (acknowledged, _open) = tokio::join!(peer.abort(aborted), fence(aborted));
    acknowledged.unwrap();
}

#[tokio::test]
async fn a_connection_to_a_silent_holder_is_replaced() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let by = Some(silent.local_addr().unwrap().to_string());
    let prepare = async {
        for held in (2..150).map(transaction) {
            journal
                .promises
                .lock()
                .unwrap()
                .insert(held, Lookup::Held { by: by.clone() });
            let mut message = Peer::message(held, Some("x"));
            message.remaining = Duration::from_millis(200);
            // The call may time out before the branch votes No.
            let _ = peer.prepare_message(&message).await;
        }
    };
    let accept_twice = async { (silent.accept().await.unwrap(), silent.accept().await.unwrap()) };
    tokio::select! {
        () = prepare => panic!("all calls used the first connection"),
        _ = accept_twice => {}
    }
}

#[tokio::test]
async fn a_connection_that_reaches_another_service_than_the_holder_is_replaced() {
    let (world, journal) = (World::new(), Journal::new());
    let (holder, _) = start(&world.coordinator, journal.clone()).await;
    let mut options = options(&world.coordinator);
    options.acknowledge_within = Duration::from_secs(30);
    let peer = Peer::new(
        &Participant::start(options.clone(), journal.clone())
            .await
            .unwrap(),
    );
    let aborted = transaction(2);
    join(&world, &holder, aborted, "x").await.unwrap();
    options.name = "other".parse().unwrap();
    let other = Participant::open(options, Journal::new()).await.unwrap();
    let balancer = Proxy::first_then(&serve(&other).await, Some(&serve(&holder).await)).await;
    let stale = balancer.address().to_owned();
    journal
        .promises
        .lock()
        .unwrap()
        .insert(aborted, Lookup::Held { by: Some(stale) });
    peer.abort(aborted).await.unwrap();
    assert_eq!(holder.statistics().in_flight, 0);
}

/// A new leader requests a vote that another process has already given.
#[tokio::test]
async fn a_process_repeats_the_read_only_vote_of_the_holder() {
    let (world, journal) = (World::new(), Journal::new());
    let (holder, _) = start(&world.coordinator, journal.clone()).await;
    let (_asked, peer) = start(&world.coordinator, journal.clone()).await;
    let read = transaction(2);
    join(&world, &holder, read, "read").await.unwrap();
    serve_holder(&holder, &journal, read).await;
    assert_eq!(vote(&peer, read).await, Vote::ReadOnly);
    // The ReadOnly vote has released the holder's lock on the transaction.
    journal.promises.lock().unwrap().remove(&read);
    assert_eq!(vote(&peer, read).await, Vote::ReadOnly);
}
