//! Panics, errors, failed writes, and shutdowns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_journal::{SimulatedDisk, UnsyncedLoss};
use unanimo_participant::{DiskExecutor, Participant, Parts, StopReason};
use unanimo_proto::{Context, ErrorReason, ParticipantCall, ParticipantMessage};
use unanimo_table::{Batch, Entry, MemoryTable, Table, TableError};
use unanimo_transport::Clock as _;

use crate::support::{Call, FakeCoordinator, Peer, World, advance_until, reason, transaction};

#[tokio::test]
async fn a_panic_or_an_error_in_prepare_is_a_no_and_does_not_affect_others() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let bystander = transaction(9);
    peer.yes(bystander).await;
    for (n, operation, text) in [
        (1, "panic", "simulated panic"),
        (2, "panic early", "simulated panic before the first await"),
        (3, "unavailable", "db error: no connection"),
    ] {
        let why = peer.no(transaction(n), operation).await;
        assert!(why.contains(text), "{why}");
        assert_eq!(world.recorder.count(Call::Abort, transaction(n)), 1);
        assert_eq!(peer.no(transaction(n), "yes").await, why);
    }
    assert_eq!(world.recorder.holds(), [bystander]);
    assert_eq!(participant.statistics().resource_manager_errors, 3);
    peer.commit(bystander).await.unwrap();
}

#[tokio::test]
async fn a_decision_is_retried_until_it_succeeds() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (committed, aborted) = (transaction(1), transaction(2));
    peer.yes(committed).await;
    peer.yes(aborted).await;
    world.recorder.fail_unavailable(Call::Commit, 3);
    world.recorder.fail_panicking(Call::Abort, 2);
    peer.commit(committed).await.unwrap();
    peer.abort(aborted).await.unwrap();
    assert_eq!(world.recorder.count(Call::Commit, committed), 4);
    assert_eq!(world.recorder.count(Call::Abort, aborted), 3);
    assert_eq!(world.recorder.applied(committed), 1);
    assert_eq!(participant.statistics().resource_manager_errors, 5);
}

#[tokio::test]
async fn a_resource_manager_whose_storage_failed_stops_the_participant() {
    for call in [Call::Prepare, Call::Vote, Call::Commit, Call::Abort] {
        let world = World::new();
        let (participant, peer) = world.start().await;
        let tx = transaction(1);
        if matches!(call, Call::Commit | Call::Abort) {
            peer.yes(tx).await;
        }
        world.recorder.fail_broken(call);
        let status = match call {
            Call::Prepare | Call::Vote => peer.prepare(tx, "yes").await.unwrap_err(),
            Call::Commit => peer.commit(tx).await.unwrap_err(),
            Call::Abort | Call::Restore | Call::Extend | Call::Sync | Call::Forget => {
                peer.abort(tx).await.unwrap_err()
            }
        };
        assert_eq!(reason(&status), Some(ErrorReason::StorageFailed), "{status}");
        assert!(
            status.message().contains("db error: simulated failure"),
            "{status}"
        );
        assert!(matches!(
            participant.stopped().await,
            StopReason::ResourceManagerFailed { .. }
        ));
        participant.shutdown().await;
        assert!(matches!(
            participant.stopped().await,
            StopReason::ResourceManagerFailed { .. }
        ));
    }
}

#[tokio::test]
async fn after_a_failed_sync_nothing_is_answered() {
    for lose in [UnsyncedLoss::Data, UnsyncedLoss::Nothing] {
        let world = World::new();
        let (participant, peer) = world.start().await;
        let promised = transaction(1);
        peer.yes(promised).await;
        world.disk.fail_nth_sync(1, lose);
        let status = peer.prepare(transaction(2), "yes").await.unwrap_err();
        assert_eq!(reason(&status), Some(ErrorReason::StorageFailed), "{status}");
        assert!(matches!(
            participant.stopped().await,
            StopReason::StorageFailed { .. }
        ));
        for status in [
            peer.prepare(promised, "yes").await.unwrap_err(),
            peer.commit(promised).await.unwrap_err(),
            peer.abort(transaction(3)).await.unwrap_err(),
        ] {
            assert_eq!(reason(&status), Some(ErrorReason::StorageFailed), "{status}");
        }
        assert_eq!(world.recorder.applied(promised), 0);
        participant.shutdown().await;
        drop((participant, peer));
        world.crash(0);
        let (_participant, peer) = world.start().await;
        assert_eq!(peer.prepare_again(promised).await.unwrap().vote, Vote::Yes);
        assert!(matches!(
            peer.prepare_again(transaction(2)).await.unwrap().vote,
            Vote::No { .. }
        ));
    }
}

#[tokio::test]
async fn a_full_disk_stops_the_participant_without_losing_prepared_branches() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    world.disk.fail_nth_write(1, SimulatedDisk::ENOSPC);
    let status = peer.commit(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::StorageFailed));
    assert!(matches!(
        participant.stopped().await,
        StopReason::StorageFailed { .. }
    ));
    drop((participant, peer));
    world.crash(0);
    // The resource manager had committed before the crash, so the repeated commit succeeds without applying
    // the effects again.
    let (_participant, peer) = world.start().await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(1)), 1);
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 2);
}

#[tokio::test]
async fn a_slow_disk_refuses_new_branches_and_does_not_stop_the_participant() {
    const REDO_BYTES: usize = 1 << 20;
    let world = World::new();
    let mut options = world.options();
    options.redo_bytes = REDO_BYTES;
    options.segment_bytes = 4 << 20;
    options.in_flight = 8;
    options.unremembered = 1000;
    let parts = Parts {
        writing: DiskExecutor::SlowTasks(Duration::from_millis(20)),
        ..world.parts()
    };
    let participant = Participant::start_with(options, parts, world.recorder.clone())
        .await
        .unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    // Pausing the clock stalls the disk: its writes wait on a timer, and a paused clock does not advance
    // while any task is ready.
    tokio::time::pause();
    let large = format!("large {REDO_BYTES}");
    let mut refused = None;
    for tx in (1..=200).map(transaction) {
        // Each transaction is aborted before its promise is written, and so frees its slot for the next
        // transaction.
        let (vote, aborted) = tokio::join!(peer.prepare(tx, &large), peer.abort(tx));
        aborted.unwrap();
        match vote {
            Ok(vote) => assert!(matches!(vote.vote, Vote::No { .. }), "{}", vote.vote),
            Err(status) => {
                refused = Some(status);
                break;
            }
        }
    }
    let refused = refused.expect("no request was refused");
    assert_eq!(reason(&refused), Some(ErrorReason::Overloaded), "{refused}");
    assert!(refused.message().contains("journal"), "{refused}");
    assert_eq!(participant.statistics().overloads, 1);
    // Once every task waits, the clock advances, and the journal's queue has capacity again.
    let before = world.disk.syncs();
    advance_until("written", || world.disk.syncs() > before).await;
    peer.yes(transaction(201)).await;
}

#[tokio::test]
async fn a_failed_branch_table_stops_the_participant() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    world.table.fail_next_apply();
    peer.yes(transaction(1)).await;
    // Either result is valid: the journal has the commit, so the participant may acknowledge it before it
    // stops.
    let _ = peer.commit(transaction(1)).await;
    assert!(matches!(
        participant.stopped().await,
        StopReason::StorageFailed { .. }
    ));
    drop((participant, peer));
    world.crash(0);
    let (_participant, peer) = world.start().await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(1)), 1);
}

/// A table that panics on request, at the next batch.
struct PanickingTable {
    table: MemoryTable,
    panics: Arc<AtomicBool>,
}

impl Table for PanickingTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.table.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        let panics = self.panics.swap(false, Ordering::SeqCst);
        assert!(!panics, "simulated panic of the table");
        self.table.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.table.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.table.checkpoint()
    }
}

/// Asserts that the participant fail-stops without receiving another message, and that the next generation
/// commits the promise.
async fn assert_stops_and_recovers(
    world: &World,
    participant: Participant,
    peer: Peer,
    promised: TransactionId,
) {
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Broken)), "{stopped:?}");
    let status = peer.commit(promised).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::StorageFailed), "{status}");
    participant.shutdown().await;
    drop((participant, peer));
    world.crash(0);
    let (_participant, peer) = world.start().await;
    peer.commit(promised).await.unwrap();
    assert_eq!(world.recorder.applied(promised), 1);
}

#[tokio::test]
async fn an_inquiry_panic_stops_the_participant() {
    let world = World::new();
    let mut options = world.options();
    options.inquiry_after = Duration::from_millis(50);
    let (participant, peer) = world.start_with(options).await;
    peer.yes(transaction(1)).await;
    world.clock.panic_once();
    assert_stops_and_recovers(&world, participant, peer, transaction(1)).await;
}

#[tokio::test]
async fn gauges_that_panic_stop_the_participant() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    world.clock.panic_once();
    assert_stops_and_recovers(&world, participant, peer, transaction(1)).await;
}

#[tokio::test]
async fn a_timer_that_panics_stops_the_participant() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    let context = Context {
        cluster: "test".parse().unwrap(),
        transaction: transaction(2),
        deadline: world.clock.now(),
        remaining: Duration::from_millis(50),
    };
    participant.join(&context, "yes".into()).await.unwrap();
    world.clock.panic_once();
    assert_stops_and_recovers(&world, participant, peer, transaction(1)).await;
}

#[tokio::test]
async fn a_branch_table_that_panics_stops_the_participant() {
    let world = World::new();
    let panics = Arc::<AtomicBool>::default();
    let table = PanickingTable {
        table: world.table.clone(),
        panics: Arc::clone(&panics),
    };
    let parts = Parts {
        table: Arc::new(table),
        ..world.parts()
    };
    let participant = Participant::start_with(world.options(), parts, world.recorder.clone())
        .await
        .unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    peer.yes(transaction(1)).await;
    peer.yes(transaction(2)).await;
    panics.store(true, Ordering::SeqCst);
    // Either result is valid: the journal has the commit, so the participant may acknowledge it before it
    // stops.
    let _ = peer.commit(transaction(2)).await;
    assert_stops_and_recovers(&world, participant, peer, transaction(1)).await;
}

#[tokio::test]
async fn a_shutdown_lets_running_calls_finish_and_answers_waiting_callers() {
    let world = World::new();
    let mut options = world.options();
    options.shutdown_patience = Duration::from_secs(10);
    let (participant, peer) = world.start_with(options).await;
    let (voting, committing) = (transaction(1), transaction(2));
    peer.yes(committing).await;
    world.recorder.hold(Call::Prepare);
    world.recorder.hold(Call::Commit);
    let vote = tokio::spawn({
        let peer = peer.clone();
        async move { peer.yes(voting).await }
    });
    let commit = tokio::spawn({
        let peer = peer.clone();
        async move { peer.commit(committing).await }
    });
    wait_until("both calls run", async || {
        world.recorder.count(Call::Prepare, voting) == 1
            && world.recorder.count(Call::Commit, committing) == 1
    })
    .await;
    // With a paused clock a busy machine cannot use up the timeout.
    tokio::time::pause();
    let stopping = tokio::spawn({
        let participant = participant.clone();
        async move { participant.shutdown().await }
    });
    // The sleep lets the shutdown proceed until only the running calls block it.
    tokio::time::sleep(Duration::from_millis(30)).await;
    assert!(!stopping.is_finished());
    let status = peer.prepare(transaction(3), "yes").await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::ShuttingDown));
    world.recorder.release(Call::Prepare);
    world.recorder.release(Call::Commit);
    vote.await.unwrap();
    commit.await.unwrap().unwrap();
    stopping.await.unwrap();
    assert!(matches!(participant.stopped().await, StopReason::Shutdown));
    tokio::time::resume();
    // All finished branches are durable in the branch table.
    world.crash(0);
    assert!(world.table.checkpoints() > 0);
    let (_participant, peer) = world.start().await;
    assert_eq!(world.recorder.holds(), [voting]);
    peer.commit(committing).await.unwrap();
    assert_eq!(world.recorder.count(Call::Commit, committing), 1);
}

#[tokio::test]
async fn a_branch_in_doubt_does_not_use_up_the_timeout_of_running_calls() {
    let world = World::new();
    let mut options = world.options();
    options.shutdown_patience = Duration::from_secs(2);
    let (participant, peer) = world.start_with(options).await;
    let (in_doubt, committing, committed) = (transaction(1), transaction(2), transaction(3));
    for tx in [in_doubt, committing, committed] {
        peer.yes(tx).await;
    }
    peer.commit(committed).await.unwrap();
    world.recorder.hold(Call::Commit);
    let commit = tokio::spawn({
        let peer = peer.clone();
        async move { peer.commit(committing).await }
    });
    wait_until("called", async || world.recorder.is_running(committing)).await;
    // With a paused clock a busy machine cannot use up the timeout.
    tokio::time::pause();
    let stopping = tokio::spawn({
        let participant = participant.clone();
        async move { participant.shutdown().await }
    });
    // A duplicate decision is acknowledged until the drain has ended.
    while peer.commit(committed).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    world.recorder.release(Call::Commit);
    commit.await.unwrap().unwrap();
    stopping.await.unwrap();
}

#[tokio::test]
async fn a_shutdown_times_out_on_a_hung_resource_manager() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    world.recorder.hold(Call::Commit);
    let commit = tokio::spawn({
        let peer = peer.clone();
        async move { peer.commit(transaction(1)).await }
    });
    wait_until("called", async || {
        world.recorder.count(Call::Commit, transaction(1)) == 1
    })
    .await;
    // `shutdown` is cancellation-safe.
    let asked = participant.clone();
    let asking = tokio::spawn(async move { asked.shutdown().await });
    tokio::task::yield_now().await;
    asking.abort();
    participant.shutdown().await;
    let status = commit.await.unwrap().unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::ShuttingDown));
    world.crash(0);
    let (_participant, peer) = world.start().await;
    assert_eq!(world.recorder.holds(), [transaction(1)]);
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(1)), 1);
}

#[tokio::test]
async fn an_old_copy_stops_without_new_promises_or_aborts() {
    let world = World::new();
    // The listed transaction must not be aborted: its promise may be in the newer data that this copy lacks,
    // and the other members may have committed.
    world.recorder.list_as_prepared(transaction(2));
    world.coordinator.refuse_registration(Some(ErrorReason::Outdated));
    let participant = world.try_start(world.options()).await.unwrap();
    let peer = Peer::new(&participant);
    let status = peer.prepare(transaction(1), "yes").await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::Recovering));
    assert!(matches!(participant.stopped().await, StopReason::Outdated { .. }));
    assert!(world.recorder.calls().is_empty());
    let status = peer.prepare(transaction(1), "yes").await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::Outdated));
}

#[tokio::test]
async fn a_replaced_process_stops_with_the_reason() {
    let world = World::new();
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(10);
    let (participant, peer) = world.start_with(options).await;
    let mut registrations = world.coordinator.hold_registrations();
    world.coordinator.refuse_registration(Some(ErrorReason::Outdated));
    // While coordinators call the participant, a refusal does not stop it, because a vote may have overtaken
    // the registration and shown the cluster a higher position.
    for n in 1..=3 {
        registrations.begun().await;
        peer.yes(transaction(n)).await;
        registrations.release();
    }
    // Coordinators have stopped calling the participant. The loop is needed because the participant registers
    // again if an answer takes too long.
    let stopped = loop {
        tokio::select! {
            stopped = participant.stopped() => break stopped,
            () = registrations.begun() => registrations.release(),
        }
    };
    let StopReason::Outdated { message } = stopped else {
        panic!("{stopped:?}");
    };
    assert_eq!(message, "simulated refusal");
}

#[tokio::test]
async fn an_overtaken_renewal_counts_only_if_the_journal_has_the_later_position() {
    let world = World::new();
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(10);
    let (participant, peer) = world.start_with(options).await;
    let mut registrations = world.coordinator.hold_registrations();
    registrations.begun().await;
    world.coordinator.overtake_registrations(1);
    let identity = ClusterIdentity::from_u128(1);
    world.coordinator.set_identity(identity);
    // A participant without an identity accepts calls of any cluster. Repeated, because a stall may time a
    // registration out.
    for n in 1.. {
        assert!(n < 10, "the participant ignores the replies");
        peer.yes(transaction(n)).await;
        registrations.release();
        registrations.begun().await;
        let foreign = peer
            .commit_with_identity(ClusterIdentity::from_u128(2), transaction(n))
            .await;
        if foreign.is_err_and(|refused| reason(&refused) == Some(ErrorReason::WrongCluster)) {
            break;
        }
    }
    world.coordinator.overtake_registrations(1000);
    let load = async {
        for n in 10..20 {
            peer.yes(transaction(n)).await;
            registrations.release();
            registrations.begun().await;
        }
    };
    tokio::select! {
        stopped = participant.stopped() => assert!(stopped.to_string().contains("resumed snapshot"), "{stopped}"),
        () = load => panic!("an old copy keeps running"),
    }
}

#[tokio::test]
async fn a_participant_follows_a_restored_cluster_at_its_first_call() {
    let world = World::new();
    let [lost, restored] = [1, 2].map(ClusterIdentity::from_u128);
    world.coordinator.set_identity(lost);
    let mut options = world.options();
    // No periodic registration runs during the test.
    options.retry_pause_max = Duration::from_secs(3600);
    let (_participant, peer) = world.start_with(options).await;
    let promised = transaction(1);
    let stream = peer.stream_with_identity(Some(lost));
    let prepare_as_lost = async |transaction| {
        let call = || ParticipantCall {
            cluster: "test".parse().unwrap(),
            message: ParticipantMessage::Prepare(Box::new(Peer::message(transaction, Some("yes")))),
            trace: None,
        };
        stream
            .call(call, |_| async { unreachable!("unexpected unary fallback") })
            .await
    };
    prepare_as_lost(promised).await.unwrap();
    world.coordinator.set_identity(restored);
    let status = peer.commit_with_identity(restored, promised).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::WrongCluster));
    let options = world.options();
    let named = format!(
        "this is participant {} of cluster {}",
        options.name, options.cluster
    );
    assert!(status.message().contains(&named), "{status}");
    let followed = async {
        while peer.commit_with_identity(restored, promised).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), followed).await.unwrap();
    assert_eq!(world.recorder.applied(promised), 1);
    // The lost cluster still runs, and its stream is still open.
    let status = prepare_as_lost(transaction(2)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::WrongCluster));
}

#[tokio::test]
async fn a_participant_stops_when_all_coordinators_are_foreign_but_not_for_one() {
    for foreign_nodes in [1, 2] {
        let (world, other) = (World::new(), FakeCoordinator::start());
        let coordinators = [&world.coordinator, &other];
        for foreign in &coordinators[..foreign_nodes] {
            foreign.refuse_registration(Some(ErrorReason::WrongCluster));
        }
        if foreign_nodes == 1 {
            // Delays the registration until the participant has also called the node of the foreign cluster.
            other.refuse_registration(Some(ErrorReason::NoLeader));
        }
        let mut options = world.options();
        options.coordinators = coordinators.map(|node| node.address.clone()).into();
        let participant = world.try_start(options).await.unwrap();
        let all_asked = || coordinators.iter().all(|node| !node.registrations().is_empty());
        if foreign_nodes == 1 {
            wait_until("both nodes were called", async || all_asked()).await;
            other.refuse_registration(None);
            wait_until("registered", async || participant.statistics().registered).await;
        } else {
            let stopped = participant.stopped().await;
            assert!(matches!(stopped, StopReason::Refused { .. }), "{stopped}");
            assert!(all_asked());
        }
    }
}

/// One refusal is not final, because the refusing node may be the only one with a wrong table of roles.
#[tokio::test]
async fn a_refused_first_registration_is_retried() {
    let world = World::new();
    let coordinator = &world.coordinator;
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    let participant = world.try_start(world.options()).await.unwrap();
    wait_until("another attempt", async || coordinator.registrations().len() > 1).await;
    coordinator.refuse_registration(None);
    wait_until("registered", async || participant.statistics().registered).await;
}

#[tokio::test]
async fn a_participant_stops_after_many_refusals_of_its_first_registration() {
    let world = World::new();
    let coordinator = &world.coordinator;
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(10);
    let participant = world.try_start(options).await.unwrap();
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Refused { .. })), "{stopped:?}");
    assert!(coordinator.registrations().len() > 1);
}

#[tokio::test]
async fn a_foreign_coordinator_does_not_stop_the_participant_while_the_others_have_no_leader() {
    let (world, foreign) = (World::new(), FakeCoordinator::start());
    foreign.refuse_registration(Some(ErrorReason::WrongCluster));
    world.coordinator.refuse_registration(Some(ErrorReason::NoLeader));
    let mut options = world.options();
    options.coordinators = [&foreign, &world.coordinator]
        .map(|node| node.address.clone())
        .into();
    let participant = world.try_start(options).await.unwrap();
    wait_until("retries", async || foreign.registrations().len() > 3).await;
    world.coordinator.refuse_registration(None);
    wait_until("registered", async || participant.statistics().registered).await;
}

#[tokio::test]
async fn an_unspecified_address_is_registered_again_in_a_cluster_without_an_identity() {
    let world = World::new();
    let mut options = world.options();
    options.address = "0.0.0.0:7200".to_owned();
    options.retry_pause_max = Duration::from_millis(1);
    let (_participant, _) = world.start_with(options).await;
    let before = world.coordinator.registrations().len();
    wait_until("a renewal", async || {
        world.coordinator.registrations().len() > before
    })
    .await;
}

/// Without the cancellation the abort would continue during the next generation, and could affect a branch
/// that is prepared in that generation.
#[tokio::test]
async fn a_stopped_participant_cancels_aborts_of_unpromised_transactions() {
    let world = World::new();
    world.recorder.list_as_prepared(transaction(1));
    world.recorder.hold(Call::Abort);
    let participant = world.try_start(world.options()).await.unwrap();
    wait_until("the abort runs", async || {
        world.recorder.is_running(transaction(1))
    })
    .await;
    participant.shutdown().await;
    wait_until("the abort is cancelled", async || {
        !world.recorder.is_running(transaction(1))
    })
    .await;
}

#[tokio::test]
async fn records_of_unregistered_generations_do_not_make_an_old_copy_look_complete() {
    let mut world = World::new();
    let (participant, peer) = world.start().await;
    let kept = peer.yes(transaction(1)).await;
    let copy = world.disk.fork();
    let lost = peer.yes(transaction(2)).await;
    participant.shutdown().await;
    // The participant starts repeatedly from the stale copy. It finishes the branches that it knows, but is
    // never registered.
    world.disk = copy;
    world.table = MemoryTable::new();
    for start in 0..3 {
        world.crash(0);
        world.recorder.restart();
        world.coordinator.refuse_registration(Some(ErrorReason::NoLeader));
        let attempts = world.coordinator.registrations().len();
        let participant = world.try_start(world.options()).await.unwrap();
        if start == 0 {
            // The cluster has not confirmed this start, so nothing is acknowledged.
            let result = Peer::new(&participant).commit(transaction(1)).await;
            assert_eq!(reason(&result.unwrap_err()), Some(ErrorReason::Recovering));
            assert_eq!(world.recorder.applied(transaction(1)), 1);
        }
        wait_until("an attempt to register", async || {
            world.coordinator.registrations().len() > attempts
        })
        .await;
        let registration = world.coordinator.registrations().pop().unwrap();
        assert_eq!(registration.position, kept.position.0, "start {start}");
        assert!(registration.position < lost.position.0);
        participant.shutdown().await;
    }
}

#[tokio::test]
async fn registration_is_retried_with_the_journal_position() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let promise = peer.yes(transaction(1)).await;
    participant.shutdown().await;
    world.crash(0);

    world.coordinator.refuse_registration(Some(ErrorReason::NoLeader));
    let participant: Participant = world.try_start(world.options()).await.unwrap();
    wait_until("a second attempt", async || {
        world.coordinator.registrations().len() >= 3
    })
    .await;
    // Meanwhile the participant makes no new promise, but keeps its earlier promises.
    let peer = Peer::new(&participant);
    let status = peer.prepare(transaction(2), "yes").await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::Recovering));
    let unconfirmed = peer.commit(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&unconfirmed), Some(ErrorReason::Recovering));
    assert_eq!(world.recorder.applied(transaction(1)), 1);
    world.coordinator.refuse_registration(None);
    wait_until("registered", async || participant.statistics().registered).await;
    peer.yes(transaction(2)).await;
    let last = world.coordinator.registrations().pop().unwrap();
    assert_eq!(last.generation, participant.generation().0);
    assert!(last.position >= promise.position.0);
    assert_eq!(last.address, "127.0.0.1:9");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_shutdown_waits_for_a_resource_manager_that_blocks_its_thread() {
    let world = World::new();
    let mut options = world.options();
    options.shutdown_patience = Duration::from_secs(10);
    let (participant, peer) = world.start_with(options).await;
    let (entered, mut has_entered) = tokio::sync::mpsc::unbounded_channel();
    let (release, wait) = std::sync::mpsc::channel();
    let wait = std::sync::Mutex::new(wait);
    world.recorder.before_each_call(move |_| {
        entered.send(()).unwrap();
        wait.lock().unwrap().recv().unwrap();
    });
    let asking = tokio::spawn(async move { peer.prepare(transaction(1), "yes").await });
    has_entered.recv().await.unwrap();
    let stopping = participant.clone();
    let mut shutdown = tokio::spawn(async move { stopping.shutdown().await });
    let waited = tokio::time::timeout(Duration::from_millis(300), &mut shutdown).await;
    assert!(waited.is_err(), "shutdown did not wait for the running call");
    // `prepare` and `vote` each wait for one message.
    for _ in 0..2 {
        release.send(()).unwrap();
    }
    assert_eq!(asking.await.unwrap().unwrap().vote, Vote::Yes);
    shutdown.await.unwrap();
}

#[tokio::test]
async fn a_branch_commits_with_unlimited_redos_and_no_waiters() {
    let world = World::new();
    let mut options = world.options();
    (options.redo_bytes, options.waiters_per_branch) = (usize::MAX, 0);
    let (_participant, peer) = world.start_with(options).await;
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(1)), 1);
}

#[tokio::test]
async fn timeouts_may_be_unlimited() {
    let world = World::new();
    let mut options = world.options();
    options.vote_margin = Duration::MAX;
    options.acknowledge_within = Duration::MAX;
    options.shutdown_patience = Duration::MAX;
    let (participant, peer) = world.start_with(options).await;
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    participant.shutdown().await;
    assert!(matches!(participant.stopped().await, StopReason::Shutdown));
}
