//! Registration of the journal's generation and of the processes' addresses.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;
use unanimo_core::Generation;
use unanimo_harness::wait_until;
use unanimo_participant::{Participant, StopReason};
use unanimo_proto::ErrorReason;

use super::{Journal, options, start};
use crate::support::FakeCoordinator;

async fn until_refused(participant: &Participant) {
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Refused { .. })), "{stopped:?}");
}

#[tokio::test]
async fn a_confirmation_is_stale_after_another_server_restart() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (participant, _peer) = start(&coordinator, journal.clone()).await;
    let mut held = coordinator.hold_registrations();
    let restart = |generation| {
        let mut state = journal.state.lock().unwrap();
        (state.witness.generation, state.is_confirmed) = (Generation(generation), false);
    };
    restart(2);
    held.begun().await;
    // A heartbeat reads generation 3 while the process is still confirming generation 2.
    let stalled = journal.disk.lock().await;
    held.release();
    restart(3);
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    wait_until("the next generation", async || heartbeats() > before + 1).await;
    drop(stalled);
    held.begun().await;
    assert!(!participant.statistics().registered);
}

/// The process retries a refused registration, because a single node may be misconfigured. It stops once
/// every node refuses its connections.
#[tokio::test]
async fn a_registered_process_stops_only_once_all_nodes_refuse_it() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (participant, _peer) = start(&coordinator, journal.clone()).await;
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    let before = coordinator.registrations().len();
    // A change in the list of addresses makes the process register again.
    let other = "127.0.0.1:10".to_owned();
    journal.state.lock().unwrap().addresses.push(other);
    wait_until("another attempt", async || {
        coordinator.registrations().len() > before + 1
    })
    .await;
    coordinator.require_tls();
    until_refused(&participant).await;
    // Ten refusals of any kind would also stop the process, so this checks that it stopped sooner.
    assert!(coordinator.registrations().len() < before + 10);
}

/// The refusing node may be the only one with a wrong table of roles.
#[tokio::test]
async fn a_process_retries_a_refused_first_registration() {
    let coordinator = FakeCoordinator::start();
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    let corrected = async {
        wait_until("another attempt", async || coordinator.registrations().len() > 1).await;
        coordinator.refuse_registration(None);
    };
    let ((participant, _peer), ()) = tokio::join!(start(&coordinator, Journal::new()), corrected);
    assert!(participant.statistics().registered);
}

#[tokio::test]
async fn a_registered_process_stops_after_many_refusals() {
    let coordinator = FakeCoordinator::start();
    let mut options = options(&coordinator);
    // The process registers again after 30 times the maximum backoff.
    options.retry_pause_max = Duration::from_millis(10);
    let participant = Participant::start(options, Journal::new()).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    until_refused(&participant).await;
}

#[tokio::test]
async fn only_refusals_at_an_unchanged_position_prove_an_old_copy() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let mut options = options(&coordinator);
    options.retry_pause_max = Duration::from_millis(10);
    let participant = Participant::start(options, journal.clone()).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    journal.is_busy.store(true, Ordering::Relaxed);
    coordinator.refuse_registration(Some(ErrorReason::Outdated));
    tokio::select! {
        stopped = participant.stopped() => panic!("{stopped}"),
        () = wait_until("many refusals", async || coordinator.registrations().len() > 30) => {}
    }
    journal.is_busy.store(false, Ordering::Relaxed);
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Outdated { .. })), "{stopped:?}");
}
