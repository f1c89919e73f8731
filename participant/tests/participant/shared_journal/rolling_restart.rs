//! A process starts or stops while the others serve.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use unanimo_core::Vote;
use unanimo_participant::shared_journal::Lookup;
use unanimo_proto::ErrorReason;

use super::{Journal, options, serve_holder, start, start_with};
use crate::join::{join, vote};
use crate::support::{FakeCoordinator, Log, World, eventually, reason, transaction};

#[tokio::test]
async fn a_shutdown_waits_for_a_forwarded_vote() {
    let (world, journal, holders_journal) = (World::new(), Journal::new(), Journal::new());
    let (holder, _) = start(&world.coordinator, holders_journal.clone()).await;
    let mut options = options(&world.coordinator);
    options.shutdown_patience = Duration::from_secs(60);
    let (relaying, peer) = start_with(options, journal.clone()).await;
    let read = transaction(2);
    join(&world, &holder, read, "read").await.unwrap();
    serve_holder(&holder, &journal, read).await;
    let (stalled, gate) = oneshot::channel();
    *holders_journal.lookup_gate.lock().unwrap() = Some(gate);
    let stopping = async {
        eventually("the holder votes", || {
            holders_journal.lookup_gate.lock().unwrap().is_none()
        })
        .await;
        assert!(relaying.shutdown().now_or_never().is_none());
        // A draining process still accepts an Abort.
        let refusal = loop {
            if let Err(refusal) = peer.abort(transaction(3)).await {
                break refusal;
            }
        };
        assert_eq!(reason(&refusal), Some(ErrorReason::ShuttingDown));
        drop(stalled);
    };
    assert_eq!(tokio::join!(vote(&peer, read), stopping).0, Vote::ReadOnly);
}

#[tokio::test]
async fn a_frozen_holder_does_not_keep_a_process_from_leaving() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (relaying, peer) = start(&coordinator, journal.clone()).await;
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (held, by) = (transaction(2), Some(frozen.local_addr().unwrap().to_string()));
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    assert!(peer.prepare_again(held).now_or_never().is_none());
    let _connection = frozen.accept().await.unwrap();
    tokio::time::pause();
    relaying.shutdown().await;
    assert!(journal.has_left.load(Ordering::Relaxed));
}

#[tokio::test]
async fn a_draining_process_takes_over_no_promise() {
    let (coordinator, journal, promise) = (FakeCoordinator::start(), Journal::new(), transaction(2));
    let (_promising, peer) = start(&coordinator, journal.clone()).await;
    let journal = Journal {
        open: vec![promise],
        heartbeats: Arc::default(),
        ..journal
    };
    let (draining, _) = start(&coordinator, journal.clone()).await;
    draining.drain().await;
    peer.yes(promise).await;
    // The search for open promises has the interval of the heartbeats.
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    eventually("heartbeats", || heartbeats() > before + 2).await;
    assert_eq!(draining.statistics().in_flight, 0);
}

#[tokio::test]
async fn an_overtaken_registration_is_retried_quickly_and_then_logged() {
    let (log, _capturing) = Log::start();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    journal.state.lock().unwrap().is_confirmed = true;
    journal.is_busy.store(true, Ordering::Relaxed);
    coordinator.refuse_registration(Some(ErrorReason::Outdated));
    let _process = start(&coordinator, journal).await;
    eventually("a warning", || log.count("votes keep overtaking") > 0).await;
    assert!(coordinator.registrations().len() >= 100);
}
