//! Closed transactions are forgotten, and refused from then on (R7).

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::Status;
use unanimo_core::{Timestamp, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_journal::Disk;
use unanimo_participant::{Participant, ParticipantOptions, StartError};
use unanimo_proto::ErrorReason;
use unanimo_table::{MemoryTable, Table};
use unanimo_transport::Clock as _;

use crate::support::{Call, FakeCoordinator, Peer, World, reason, transaction};

fn options(world: &World) -> ParticipantOptions {
    let mut options = world.options();
    options.forget_pause = Duration::from_millis(1);
    options.segment_bytes = 16 * 1024;
    options
}

/// Sends the watermark with a message that has no other effect.
async fn send_watermark(peer: &Peer, below: u128) -> Result<(), Status> {
    let mut wire = Peer::abort_request(transaction(0));
    wire.watermark = transaction(below).to_string();
    peer.abort_wire(wire).await
}

/// The branches in the branch table.
fn list_stored_branches(world: &World) -> BTreeSet<TransactionId> {
    let entries = world.table.scan(&[], None, usize::MAX).unwrap();
    let id = |key: Vec<u8>| <[u8; 16]>::try_from(key).ok();
    entries
        .into_iter()
        .filter_map(|(key, _)| id(key))
        .map(|key| TransactionId::from_u128(u128::from_be_bytes(key)).unwrap())
        .collect()
}

fn segments(world: &World) -> usize {
    world.disk.list().unwrap().len()
}

/// A promise with a redo of 900 bytes, so that segments fill quickly.
async fn promise(peer: &Peer, n: u128) -> Result<(), Status> {
    let voted = peer.prepare(transaction(n), "large 900").await?;
    assert_eq!(voted.vote, Vote::Yes);
    Ok(())
}

async fn promise_and_commit(peer: &Peer, n: u128) -> Result<(), Status> {
    promise(peer, n).await?;
    peer.commit(transaction(n)).await
}

#[tokio::test]
async fn closed_transactions_are_forgotten_and_refused_after_a_restart() {
    let world = World::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    let (done, aborted, kept) = (transaction(1), transaction(2), transaction(200));
    let (to_commit, to_abort) = (transaction(3), transaction(4));
    for tx in [done, to_commit, to_abort, kept] {
        peer.yes(tx).await;
    }
    peer.commit(done).await.unwrap();
    peer.abort(aborted).await.unwrap();
    peer.commit(kept).await.unwrap();
    send_watermark(&peer, 100).await.unwrap();
    wait_until("forgotten", async || {
        list_stored_branches(&world) == [kept].into()
    })
    .await;
    send_watermark(&peer, 1).await.unwrap();
    participant.shutdown().await;
    world.crash(0);

    // This generation receives no watermark in a message.
    let (participant, peer) = world.start_with(options(&world)).await;
    for tx in [done, aborted, transaction(99)] {
        let refused = peer.prepare(tx, "yes").await.unwrap_err();
        assert_eq!(reason(&refused), Some(ErrorReason::Expired));
        peer.abort(tx).await.unwrap();
    }
    // The coordinator may have missed the acknowledgement, and retries the Commit.
    peer.commit(done).await.unwrap();
    assert_eq!(world.recorder.applied(done), 1);
    assert_eq!(world.recorder.count(Call::Commit, done), 1);
    assert_eq!(list_stored_branches(&world), [kept].into());
    peer.commit(kept).await.unwrap();
    peer.yes(transaction(100)).await;

    // Prepared branches survive the watermark and the restart, and accept their decision.
    assert_eq!(world.recorder.holds(), [to_commit, to_abort, transaction(100)]);
    assert_eq!(peer.prepare_again(to_commit).await.unwrap().vote, Vote::Yes);
    peer.commit(to_commit).await.unwrap();
    peer.abort(to_abort).await.unwrap();
    assert_eq!(world.recorder.holds(), [transaction(100)]);
    assert_eq!(world.recorder.applied(to_commit), 1);
    assert_eq!(world.recorder.applied(to_abort), 0);
    assert_eq!(participant.statistics().violations, 0);
}

#[tokio::test]
async fn the_journal_releases_closed_branches_but_never_a_promise() {
    let mut world = World::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    for n in 1..100 {
        promise_and_commit(&peer, n).await.unwrap();
    }
    promise(&peer, 100).await.unwrap();
    for n in 101..2200 {
        // One extent covers about a thousand outcome records.
        peer.abort(transaction(n)).await.unwrap();
    }
    let all = segments(&world);
    send_watermark(&peer, 2150).await.unwrap();
    let left = all - 5;
    wait_until("the beginning is released", async || segments(&world) < left).await;
    let before_promise = segments(&world);
    let first = participant.generation();
    participant.shutdown().await;
    world.crash(0);

    // A lost table is rebuilt from the remaining journal; missing transactions are refused.
    world.table = MemoryTable::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    assert_eq!(world.recorder.holds(), [transaction(100)]);
    let refused = peer.prepare(transaction(1), "yes").await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::Expired));
    assert_eq!(
        peer.no(transaction(2199), "yes").await,
        "the transaction is aborted"
    );
    wait_until("closed branches are dropped again", async || {
        list_stored_branches(&world) == (2150..2200).map(transaction).collect()
    })
    .await;
    // Registration works as usual (R11), even when the journal has released every record of the first
    // generation.
    let generation = participant.generation();
    assert!(generation > first, "{generation} after {first}");
    peer.commit(transaction(100)).await.unwrap();
    send_watermark(&peer, 2151).await.unwrap();
    wait_until("the promise is released", async || {
        segments(&world) < before_promise
    })
    .await;
    let positions = |world: &World| {
        let registrations = world.coordinator.registrations();
        registrations
            .iter()
            .map(|registration| registration.position)
            .collect::<Vec<_>>()
    };
    participant.shutdown().await;
    world.crash(0);
    let (participant, _) = world.start_with(options(&world)).await;
    assert!(participant.generation() > generation);
    let positions = positions(&world);
    assert!(
        positions.is_sorted() && positions.last() > Some(&2200),
        "{positions:?}"
    );
}

#[tokio::test]
async fn a_forgotten_transaction_that_the_resource_manager_holds_is_not_rolled_back_automatically() {
    let world = World::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    let (done, tombstone) = (transaction(1), transaction(300));
    promise_and_commit(&peer, 1).await.unwrap();
    wait_until("remembered", async || {
        list_stored_branches(&world) == [done].into()
    })
    .await;
    send_watermark(&peer, 100).await.unwrap();
    wait_until("forgotten", async || list_stored_branches(&world).is_empty()).await;
    peer.abort(tombstone).await.unwrap();
    participant.shutdown().await;
    world.crash(0);

    // The database is restored from a copy in which the transaction is prepared.
    world.recorder.list_as_prepared(done);
    let registrations = world.coordinator.registrations().len();
    let error = world.try_start(options(&world)).await.err().unwrap();
    let holds_closed = StartError::ResourceManagerHoldsClosed { transaction: done };
    assert_eq!(error.to_string(), holds_closed.to_string());
    assert!(error.to_string().contains(&done.to_string()), "{error}");
    assert_eq!(world.recorder.count(Call::Abort, done), 0);
    assert_eq!(
        world.coordinator.registrations().len(),
        registrations,
        "the participant registered although its start failed"
    );
}

#[tokio::test]
async fn a_watermark_far_ahead_of_the_clock_closes_nothing() {
    let world = World::new();
    let (participant, peer) = world.start_with(options(&world)).await;
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    let now = world.clock.now();
    let day = Duration::from_secs(24 * 60 * 60);
    let at = |time| TransactionId::first_at(time).to_string();

    let mut forged = Peer::abort_request(transaction(0));
    let last = TransactionId::new(Timestamp::from_unix_ms(u64::MAX), u128::MAX);
    forged.watermark = last.to_string();
    peer.abort_wire(forged.clone()).await.unwrap();
    forged.watermark = at(now.after(2 * day + Duration::from_secs(1)));
    peer.abort_wire(forged.clone()).await.unwrap();
    assert_eq!(participant.statistics().watermarks_ignored, 2);
    peer.yes(transaction(2)).await;
    peer.commit(transaction(2)).await.unwrap();

    // A watermark one day ahead is within the tolerated clock skew.
    forged.watermark = at(now.after(day));
    peer.abort_wire(forged).await.unwrap();
    assert_eq!(participant.statistics().watermarks_ignored, 2);
    let refused = peer.prepare(transaction(3), "yes").await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::Expired));
}

/// The answers that the participant sent before the power failed.
#[derive(Clone, Default)]
struct SentAnswers {
    promised: Vec<u128>,
    acknowledged: Vec<u128>,
    commit_sent: Vec<u128>,
    forgot: bool,
}

const LAST: u128 = 36;
const IN_DOUBT: u128 = 13;

/// Runs one generation, and records its answers in `history`. None once the power has failed.
async fn run_process(world: &World, history: &mut SentAnswers) -> Option<()> {
    let participant = Participant::start_with(options(world), world.parts(), world.recorder.clone())
        .await
        .ok()?;
    tokio::select! {
        () = wait_until("registered", async || participant.statistics().registered) => {}
        _ = participant.stopped() => return None,
    }
    let peer = Peer::new(&participant);
    for n in 1..=LAST {
        promise(&peer, n).await.ok()?;
        history.promised.push(n);
        if n == IN_DOUBT {
            continue;
        }
        history.commit_sent.push(n);
        peer.commit(transaction(n)).await.ok()?;
        history.acknowledged.push(n);
        if n % 12 == 0 {
            send_watermark(&peer, n - 1).await.ok()?;
            let kept = || {
                list_stored_branches(world)
                    .iter()
                    .all(|tx| *tx >= transaction(n - 1))
            };
            tokio::select! {
                () = wait_until("forgotten", async || kept()) => history.forgot = true,
                _ = participant.stopped() => return None,
            }
        }
    }
    Some(())
}

fn in_a_process<T>(process: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(process)
}

/// Checks the state after the restart. True if a transaction is closed.
async fn check(world: &World, history: &SentAnswers, context: &str) -> bool {
    let (participant, peer) = world.start_with(options(world)).await;
    let recorder = &world.recorder;
    let mut expired = false;
    for &n in &history.promised {
        let tx = transaction(n);
        let prepared = recorder.count(Call::Prepare, tx);
        match peer.prepare(tx, "yes").await {
            Ok(voted) => assert_eq!(voted.vote, Vote::Yes, "{context}: {n} retracted its Yes vote"),
            Err(status) => {
                assert_eq!(reason(&status), Some(ErrorReason::Expired), "{context}: {n}");
                assert!(
                    history.acknowledged.contains(&n),
                    "{context}: {n} was forgotten too early"
                );
                expired = true;
            }
        }
        assert_eq!(recorder.count(Call::Prepare, tx), prepared, "{context}: {n}");
        peer.commit(tx).await.unwrap();
        assert_eq!(recorder.applied(tx), 1, "{context}: {n}");
    }
    assert_eq!(participant.statistics().violations, 0, "{context}");
    assert!(
        recorder.violations().is_empty(),
        "{context}: {:?}",
        recorder.violations()
    );
    // A branch may still have its holds only if its Yes vote never arrived.
    let is_vote_received = |tx: &TransactionId| history.promised.iter().any(|n| *tx == transaction(*n));
    assert!(!recorder.holds().iter().any(is_vote_received), "{context}");
    participant.shutdown().await;
    expired
}

#[test]
fn a_power_loss_while_forgetting_loses_no_promise_and_prepares_nothing_twice() {
    let coordinator = FakeCoordinator::start();
    let undisturbed = World::with(coordinator.clone());
    let mut complete = SentAnswers::default();
    assert!(in_a_process(run_process(&undisturbed, &mut complete)).is_some());
    let operations = undisturbed.disk.operations();
    undisturbed.crash(0);
    assert!(in_a_process(check(&undisturbed, &complete, "undisturbed")));

    let (mut expired, mut forgot) = (0, 0);
    for operation in 0..=operations {
        let context = format!("power off at operation {operation} of {operations}");
        let world = World::with(coordinator.clone());
        world.disk.power_off_at_operation(operation);
        let mut history = SentAnswers::default();
        in_a_process(run_process(&world, &mut history));
        forgot += usize::from(history.forgot);
        world.crash(operation % 5);
        expired += usize::from(in_a_process(check(&world, &history, &context)));
    }
    assert!(expired > 10 && forgot > 10, "{expired} of {operations}, {forgot}");
}
