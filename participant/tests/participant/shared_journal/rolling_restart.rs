//! A process starts or stops while the others serve.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic_health::pb::health_check_response::ServingStatus;
use unanimo_core::Vote;
use unanimo_harness::{Log, wait_until};
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{Participant, StopReason};
use unanimo_proto::ErrorReason;

use super::{Journal, options, serve_holder, start, start_with, until_health};
use crate::join::{join, vote};
use crate::support::{FakeCoordinator, World, reason, transaction};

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
        wait_until("the holder votes", async || {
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
    wait_until("heartbeats", async || heartbeats() > before + 2).await;
    assert_eq!(draining.statistics().in_flight, 0);
}

#[tokio::test]
async fn an_overtaken_registration_is_retried_quickly_and_then_logged() {
    let log = Log::of_thread();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::under_load());
    coordinator.refuse_registration(Some(ErrorReason::Outdated));
    let _process = start(&coordinator, journal).await;
    wait_until("a warning", async || log.count(&["votes keep overtaking"]) > 0).await;
    assert!(coordinator.registrations().len() >= 100);
}

#[tokio::test]
async fn a_process_whose_registrations_are_all_overtaken_becomes_ready() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::under_load());
    coordinator.overtake_registrations(1);
    let (process, _) = start(&coordinator, journal).await;
    let ready = until_health(&process, ServingStatus::Serving);
    timeout(Duration::from_secs(60), ready).await.unwrap();
}

#[tokio::test]
async fn a_journal_that_lacks_the_overtaking_position_is_refused_under_load() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::under_load());
    coordinator.overtake_registrations(1000);
    let process = Participant::start(options(&coordinator), journal).await.unwrap();
    let stopped = timeout(Duration::from_secs(60), process.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Outdated { .. })), "{stopped:?}");
    // Retries of the registration would let the journal catch up. A few retries may still follow timeouts.
    assert!(coordinator.registrations().len() < 10);
}

#[tokio::test]
async fn a_process_beyond_the_limit_is_left_out_of_the_registration() {
    let log = Log::of_thread();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let others: Vec<String> = (100..164).map(|port| format!("127.0.0.1:{port}")).collect();
    journal.state.lock().unwrap().addresses.clone_from(&others);
    let _process = start(&coordinator, journal).await;
    assert_eq!(coordinator.registrations()[0].shared_addresses, others);
    assert!(log.count(&["too many processes"]) > 0);
}

#[tokio::test]
async fn only_a_lasting_address_conflict_is_logged() {
    let log = Log::of_thread();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let _process = start(&coordinator, journal.clone()).await;
    tokio::time::pause();
    for (processes, seconds, warnings) in [(2, 10, 0), (1, 20, 0), (2, 10, 0), (2, 10, 1)] {
        journal.state.lock().unwrap().addresses = vec![options(&coordinator).address; processes];
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        assert_eq!(log.count(&["several processes have one address"]), warnings);
    }
}

#[tokio::test]
async fn a_shutdown_reports_joined_work_as_aborted() {
    let log = Log::of_thread();
    let world = World::new();
    let (process, _) = start(&world.coordinator, Journal::new()).await;
    join(&world, &process, transaction(2), "x").await.unwrap();
    tokio::time::pause();
    process.shutdown().await;
    assert_eq!(
        (log.count(&["the shutdown aborts them"]), log.count(&["in doubt"])),
        (1, 0)
    );
}
