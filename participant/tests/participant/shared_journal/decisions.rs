//! Any process applies a decision, and takes over the promises of another process.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;
use unanimo_core::{Generation, Vote};
use unanimo_harness::{Log, wait_until};
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{SettleError, TransactionId};
use unanimo_proto::ErrorReason;

use super::{Journal, start};
use crate::support::{FakeCoordinator, Peer, commit_hash, reason, transaction};

#[tokio::test]
async fn a_takeover_is_logged_only_if_it_takes_place() {
    let log = Log::of_thread();
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let [raced, orphan] = [2, 3].map(transaction);
    for promise in [raced, orphan] {
        assert_eq!(first.prepare(promise, "x").await.unwrap().vote, Vote::Yes);
    }
    let (release, gate) = oneshot::channel();
    let journal = Journal {
        lookup_gate: Arc::new(Mutex::new(Some(gate))),
        open: vec![raced, orphan],
        ..journal
    };
    let (_adopting, second) = start(&coordinator, journal.clone()).await;
    wait_until("the first promise is looked up", async || {
        journal.lookup_gate.lock().unwrap().is_none()
    })
    .await;
    assert_eq!(second.prepare_again(raced).await.unwrap().vote, Vote::Yes);
    drop(release);
    let takeovers =
        |promise: TransactionId| log.count(&[&format!("took over a promise in doubt transaction={promise}")]);
    wait_until("the second promise is taken over", async || takeovers(orphan) > 0).await;
    assert_eq!(takeovers(raced), 0);
}

#[tokio::test]
async fn a_failing_lookup_does_not_delay_the_takeover_of_another_promise() {
    let log = Log::of_thread();
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let [ended, orphan] = [2, 3].map(transaction);
    assert_eq!(first.prepare(orphan, "x").await.unwrap().vote, Vote::Yes);
    let journal = Journal {
        unreadable: Some(ended),
        open: vec![ended, orphan],
        ..journal
    };
    let (_adopting, _second) = start(&coordinator, journal).await;
    let takeover = format!("took over a promise in doubt transaction={orphan}");
    wait_until("the promise is taken over", async || log.count(&[&takeover]) > 0).await;
}

/// Promises a transaction, and rolls it back by hand.
async fn lose_promise(journal: &Journal, peer: &Peer) -> TransactionId {
    let lost = transaction(2);
    assert_eq!(peer.prepare(lost, "x").await.unwrap().vote, Vote::Yes);
    let mut promises = journal.promises.lock().unwrap();
    let promised = promises.remove(&lost);
    let Some(Lookup::Promised { witness, record }) = promised else {
        panic!("{promised:?}")
    };
    promises.insert(lost, Lookup::Unprepared { witness, record });
    lost
}

#[tokio::test]
async fn a_commit_that_an_operator_has_settled_at_one_process_is_acknowledged_by_all() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (settling, first) = start(&coordinator, journal.clone()).await;
    let (waiting, second) = start(&coordinator, journal.clone()).await;
    let (_unaware, third) = start(&coordinator, journal.clone()).await;
    let lost = lose_promise(&journal, &first).await;
    for (process, peer) in [(&settling, &first), (&waiting, &second)] {
        let refused = peer.commit(lost).await.unwrap_err();
        assert_eq!(reason(&refused), Some(ErrorReason::BadState), "{refused}");
        assert_eq!(process.stuck_branches().len(), 1);
    }
    let position = || journal.state.lock().unwrap().witness.position;
    let before = position();
    settling.settle_branch(lost).await.unwrap();
    assert!(position() > before, "a copy without the commit would be accepted");
    wait_until("the other process has no stuck branch", async || {
        waiting.stuck_branches().is_empty()
    })
    .await;
    for peer in [&first, &second, &third] {
        peer.commit(lost).await.unwrap();
    }
}

#[tokio::test]
async fn an_abort_that_an_operator_has_settled_at_one_process_is_acknowledged_by_all() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal {
        loses_aborts: true,
        ..Journal::new()
    };
    let (settling, first) = start(&coordinator, journal.clone()).await;
    let (waiting, second) = start(&coordinator, journal.clone()).await;
    let tx = transaction(2);
    assert_eq!(first.prepare(tx, "x").await.unwrap().vote, Vote::Yes);
    for (process, peer) in [(&settling, &first), (&waiting, &second)] {
        let refused = peer.abort(tx).await.unwrap_err();
        assert_eq!(reason(&refused), Some(ErrorReason::BadState), "{refused}");
        assert_eq!(process.stuck_branches().len(), 1);
    }
    settling.settle_branch(tx).await.unwrap();
    wait_until("the other process has no stuck branch", async || {
        waiting.stuck_branches().is_empty()
    })
    .await;
    for peer in [&first, &second] {
        peer.abort(tx).await.unwrap();
    }
}

/// Another process has closed the transaction since the receiver's last heartbeat.
#[tokio::test]
async fn a_late_commit_of_a_closed_transaction_is_acknowledged() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (process, peer) = start(&coordinator, journal.clone()).await;
    let closed = Lookup::Closed {
        below: transaction(3),
    };
    journal.promises.lock().unwrap().insert(transaction(2), closed);
    peer.commit(transaction(2)).await.unwrap();
    assert_eq!(process.statistics().violations, 0);
}

/// Another process may have committed the transaction, and deleted its mark. No heartbeat has reported the
/// watermark yet, and the lookup may fail.
#[tokio::test]
async fn a_missing_promise_of_a_closed_transaction_is_reported_as_possibly_committed() {
    let (forgotten, below) = (transaction(2), transaction(3));
    for (unreadable, premise) in [
        (None, "; the transaction is closed"),
        (Some(forgotten), "; if the transaction is closed"),
    ] {
        let coordinator = FakeCoordinator::start();
        let journal = Journal {
            unreadable,
            ..Journal::new()
        };
        let (process, peer) = start(&coordinator, journal.clone()).await;
        assert_eq!(peer.prepare(forgotten, "x").await.unwrap().vote, Vote::Yes);
        let closed = Lookup::Closed { below };
        journal.promises.lock().unwrap().insert(forgotten, closed);
        peer.commit(forgotten).await.unwrap_err();
        let error = &process.stuck_branches()[0].error;
        assert!(error.contains("another process may have committed it"), "{error}");
        assert!(error.contains(premise), "{error}");
    }
}

/// The heartbeat has to report the watermark, because a lookup that finds a record does not.
#[tokio::test]
async fn a_heartbeat_updates_the_watermark() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (process, peer) = start(&coordinator, journal.clone()).await;
    let (lost, below) = (lose_promise(&journal, &peer).await, transaction(3));
    journal.state.lock().unwrap().closed = Some(below);
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    wait_until("the watermark is read", async || heartbeats() > before + 1).await;
    // The cached watermark suffices, so a stalled lookup does not delay the answer.
    let (_stalled, gate) = oneshot::channel();
    *journal.lookup_gate.lock().unwrap() = Some(gate);
    let refused = peer.commit(lost).await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::BadState), "{refused}");
    let error = &process.stuck_branches()[0].error;
    assert!(error.contains("another process may have committed it"), "{error}");
}

/// A promoted standby may have the promise, but not the commit.
#[tokio::test]
async fn a_commit_is_repeated_if_the_server_changes_before_its_sync() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_process, peer) = start(&coordinator, journal.clone()).await;
    assert_eq!(peer.prepare(transaction(2), "x").await.unwrap().vote, Vote::Yes);
    let commits = || journal.commits.lock().unwrap().clone();
    let stalled = journal.disk.lock().await;
    let failing_over = async {
        wait_until("the first commit", async || !commits().is_empty()).await;
        journal.state.lock().unwrap().witness.generation = Generation(2);
        drop(stalled);
    };
    let (acknowledged, ()) = tokio::join!(peer.commit(transaction(2)), failing_over);
    acknowledged.unwrap();
    assert_eq!(commits().last(), Some(&Generation(2)));
}

/// The cluster ignores an acknowledgement of an earlier generation, and delivers the Commit again.
#[tokio::test]
async fn a_commit_is_acknowledged_in_the_generation_of_its_sync() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_process, peer) = start(&coordinator, journal.clone()).await;
    assert_eq!(peer.prepare(transaction(2), "x").await.unwrap().vote, Vote::Yes);
    let (delay, gate) = oneshot::channel();
    *journal.sync_gate.lock().unwrap() = Some(gate);
    let failing_over = async {
        wait_until("the sync", async || journal.sync_gate.lock().unwrap().is_none()).await;
        journal.state.lock().unwrap().witness.generation = Generation(2);
        let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
        let before = heartbeats();
        wait_until("a heartbeat", async || heartbeats() > before).await;
        drop(delay);
    };
    let commit = || peer.commit_for_witness(Peer::commit_request(transaction(2)));
    let (late, ()) = tokio::join!(commit(), failing_over);
    assert_eq!(late.unwrap().generation, Generation(1));
    assert_eq!(commit().await.unwrap().generation, Generation(2));
    assert_eq!(*journal.commits.lock().unwrap(), [1, 2].map(Generation));
}

/// A promoted standby may lack another process's commit, just as it may lack this process's.
#[tokio::test]
async fn a_commit_of_another_process_is_looked_up_again_if_the_server_changes_before_its_sync() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (_asked, second) = start(&coordinator, journal.clone()).await;
    let lost = transaction(2);
    assert_eq!(first.prepare(lost, "x").await.unwrap().vote, Vote::Yes);
    let committed = Lookup::Committed {
        request: commit_hash(),
    };
    let promised = journal.promises.lock().unwrap().insert(lost, committed).unwrap();
    let lookups = || journal.lookups.load(Ordering::Relaxed);
    let (before, stalled) = (lookups(), journal.disk.lock().await);
    let failing_over = async {
        wait_until("the lookup", async || lookups() > before).await;
        journal.promises.lock().unwrap().insert(lost, promised);
        journal.state.lock().unwrap().witness.generation = Generation(2);
        drop(stalled);
    };
    let (acknowledged, ()) = tokio::join!(second.commit(lost), failing_over);
    acknowledged.unwrap();
    assert_eq!(journal.commits.lock().unwrap().last(), Some(&Generation(2)));
}

/// The coordinator retries a slow Prepare at another process, and the Commit may overtake the retry there.
#[tokio::test]
async fn a_commit_waits_for_a_retried_prepare() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let slow = Journal {
        operating: Arc::default(),
        ..journal.clone()
    };
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (repeating, second) = start(&coordinator, slow.clone()).await;
    let promised = transaction(2);
    let busy = slow.operating.lock().await;
    let repeated = second.prepare(promised, "x");
    let committed = async {
        wait_until("preparing", async || repeating.statistics().in_flight == 1).await;
        assert_eq!(first.prepare(promised, "x").await.unwrap().vote, Vote::Yes);
        let before = journal.lookups.load(Ordering::Relaxed);
        let finished = async {
            wait_until("looked up", async || {
                journal.lookups.load(Ordering::Relaxed) > before
            })
            .await;
            drop(busy);
        };
        let (committed, ()) = tokio::join!(second.commit(promised), finished);
        committed
    };
    let (repeated, committed) = tokio::join!(repeated, committed);
    committed.unwrap();
    assert_eq!(repeated.unwrap().vote, Vote::Yes);
    assert_eq!(repeating.statistics().violations, 0);
}

/// A Commit overtakes a retried Prepare, and an administrator has rolled the promise back.
#[tokio::test]
async fn a_commit_of_a_lost_promise_waits_for_a_retried_prepare() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let slow = Journal {
        operating: Arc::default(),
        ..journal.clone()
    };
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (repeating, second) = start(&coordinator, slow.clone()).await;
    let busy = slow.operating.lock().await;
    let repeated = second.prepare(transaction(2), "no");
    let committed = async {
        wait_until("preparing", async || repeating.statistics().in_flight == 1).await;
        let lost = lose_promise(&journal, &first).await;
        let before = journal.lookups.load(Ordering::Relaxed);
        let finished = async {
            wait_until("looked up", async || {
                journal.lookups.load(Ordering::Relaxed) > before
            })
            .await;
            drop(busy);
        };
        tokio::join!(second.commit(lost), finished).0
    };
    let (_, committed) = tokio::join!(repeated, committed);
    assert_eq!(reason(&committed.unwrap_err()), Some(ErrorReason::BadState));
    assert_eq!(repeating.statistics().violations, 0);
}

/// The first reply was lost, and the coordinator has retried the Prepare at another process.
#[tokio::test]
async fn a_process_that_voted_read_only_commits_a_peers_promise() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (reading, first) = start(&coordinator, journal.clone()).await;
    let (_promising, second) = start(&coordinator, journal).await;
    let promised = transaction(2);
    let read = first.prepare(promised, "read").await.unwrap();
    assert_eq!(read.vote, Vote::ReadOnly);
    assert_eq!(second.prepare(promised, "x").await.unwrap().vote, Vote::Yes);
    assert_eq!(first.prepare_again(promised).await.unwrap().vote, Vote::Yes);
    first.commit(promised).await.unwrap();
    assert_eq!(reading.statistics().committed, 1);
}

#[tokio::test]
async fn an_unwritable_settled_commit_does_not_block_a_shutdown() {
    let coordinator = FakeCoordinator::start();
    let journal = Journal::new();
    let (participant, peer) = start(&coordinator, journal.clone()).await;
    let lost = lose_promise(&journal, &peer).await;
    peer.commit(lost).await.unwrap_err();
    journal.is_read_only.store(true, Ordering::Relaxed);
    let settling = participant.clone();
    let settling = tokio::spawn(async move { settling.settle_branch(lost).await });
    wait_until("released", async || participant.stuck_branches().is_empty()).await;
    // With a paused clock a busy machine cannot use up the timeouts.
    tokio::time::pause();
    participant.shutdown().await;
    assert!(journal.has_left.load(Ordering::Relaxed), "the shutdown timed out");
    let settled = settling.await.unwrap();
    assert!(matches!(settled, Err(SettleError::Stopped(_))), "{settled:?}");
}

#[tokio::test]
async fn a_commit_of_a_lost_promise_is_answered_after_a_slow_lookup() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_promising, first) = start(&coordinator, journal.clone()).await;
    let (_committing, second) = start(&coordinator, journal.clone()).await;
    let lost = lose_promise(&journal, &first).await;
    let (release, gate) = oneshot::channel();
    *journal.lookup_gate.lock().unwrap() = Some(gate);
    let slow = async {
        // Two processes need at least a second for three heartbeats.
        let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
        let before = heartbeats();
        wait_until("three heartbeats", async || heartbeats() >= before + 3).await;
        drop(release);
    };
    let (committed, ()) = tokio::join!(timeout(Duration::from_secs(50), second.commit(lost)), slow);
    assert_eq!(
        reason(&committed.unwrap().unwrap_err()),
        Some(ErrorReason::BadState)
    );
}
