//! Heartbeats, readiness, and failures of background calls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use unanimo_harness::wait_until;
use unanimo_participant::{Participant, StopReason};

use super::{Journal, options, stall_heartbeat, start, until_health};
use crate::support::{FakeCoordinator, Peer, World, transaction};

#[tokio::test]
async fn heartbeats_continue_while_a_shutdown_waits_for_a_call() {
    let (world, journal) = (World::new(), Journal::new());
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    let _stalled = journal.operating.lock().await;
    let message = Peer::message(transaction(2), Some("x"));
    tokio::select! {
        voted = peer.prepare_message(&message) => panic!("{voted:?}"),
        () = wait_until("running", async || participant.statistics().in_flight == 1) => {}
    }
    tokio::time::pause();
    let stopping = participant.clone();
    let shutdown = tokio::spawn(async move { stopping.shutdown().await });
    // The drain times out, and so does the wait for the call afterwards.
    let shutdown_timeout = options(&world.coordinator).shutdown_patience;
    participant.drain().await;
    let before = journal.heartbeats.load(Ordering::Relaxed);
    shutdown.await.unwrap();
    let sent = journal.heartbeats.load(Ordering::Relaxed) - before;
    assert!(sent + 1 >= shutdown_timeout.as_secs(), "{sent} heartbeats");
}

/// A cancelled heartbeat could reach the database later, and list the process again.
#[tokio::test]
async fn a_process_leaves_only_after_its_running_heartbeat() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (participant, _peer) = start(&coordinator, journal.clone()).await;
    let stalled = stall_heartbeat(&journal).await;
    tokio::time::pause();
    timeout(Duration::from_secs(1), participant.shutdown())
        .await
        .unwrap_err();
    assert!(!journal.has_left.load(Ordering::Relaxed));
    stalled.send(()).unwrap();
    participant.shutdown().await;
    assert!(journal.has_left.load(Ordering::Relaxed));
}

#[tokio::test]
async fn a_process_is_ready_once_the_cluster_knows_its_address() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    journal.state.lock().unwrap().is_confirmed = true;
    // The registration begins with a sync.
    let stalled = journal.disk.lock().await;
    let (participant, _peer) = start(&coordinator, journal.clone()).await;
    tokio::select! {
        () = until_health(&participant, ServingStatus::Serving) => panic!("ready before the registration"),
        () = wait_until("heartbeats", async || journal.heartbeats.load(Ordering::Relaxed) > 2) => {}
    }
    drop(stalled);
    let ready = until_health(&participant, ServingStatus::Serving);
    timeout(Duration::from_secs(60), ready).await.unwrap();
}

#[tokio::test]
async fn a_process_without_heartbeats_is_alive_but_not_ready() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (participant, _peer) = start(&coordinator, journal.clone()).await;
    let until = |status| timeout(Duration::from_secs(60), until_health(&participant, status));
    until(ServingStatus::Serving).await.unwrap();
    tokio::time::pause();
    until(ServingStatus::NotServing).await.unwrap_err();
    let stalled = stall_heartbeat(&journal).await;
    until(ServingStatus::NotServing).await.unwrap();
    let mut health = HealthClient::new(participant.health_service());
    let alive = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(alive.get_ref().status(), ServingStatus::Serving);
    drop(stalled);
    until(ServingStatus::Serving).await.unwrap();
}

/// Without heartbeats the other processes would consider this process dead, and end its transactions.
#[tokio::test]
async fn heartbeats_continue_while_the_disk_stalls() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_participant, _peer) = start(&coordinator, journal.clone()).await;
    let _stalled = journal.disk.lock().await;
    // The next heartbeat finds another process, and syncs the journal before it registers the new list of
    // addresses.
    let other = "127.0.0.1:10".to_owned();
    journal.state.lock().unwrap().addresses.push(other);
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    wait_until("two more heartbeats", async || heartbeats() > before + 1).await;
}

#[tokio::test]
async fn heartbeats_continue_while_no_coordinator_answers() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_participant, _peer) = start(&coordinator, journal.clone()).await;
    let mut held = coordinator.hold_registrations();
    let other = "127.0.0.1:10".to_owned();
    journal.state.lock().unwrap().addresses.push(other);
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    // Each attempt to register begins with a heartbeat, and further heartbeats follow while the attempt
    // waits.
    let beating = async {
        held.begun().await;
        let mut before = heartbeats();
        held.begun().await;
        while heartbeats() < before + 2 {
            before = heartbeats();
            held.begun().await;
        }
    };
    timeout(Duration::from_secs(60), beating).await.unwrap();
}

/// Fail stop (R10).
#[tokio::test]
async fn a_broken_journal_stops_the_process_in_any_background_call() {
    for call in ["sync", "open_promises"] {
        let coordinator = FakeCoordinator::start();
        let mut options = options(&coordinator);
        options.retry_pause_max = Duration::from_millis(10);
        let journal = Journal {
            broken: Some(call),
            ..Journal::new()
        };
        let participant = Participant::start(options, journal).await.unwrap();
        let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
        assert!(
            matches!(stopped, Ok(StopReason::ResourceManagerFailed { .. })),
            "{call}: {stopped:?}"
        );
    }
}
