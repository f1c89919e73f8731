//! A participant whose processes share a journal, which is in memory here.

mod repeated_work;
mod restored_cluster;
mod rolling_restart;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{select_all, try_join_all};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Position, RequestHash, Vote};
use unanimo_participant::shared_journal::{
    CLOSED, JournalFuture, Lookup, Promise, SharedJournal, SharedState,
};
use unanimo_participant::{
    Bytes, Durable, Participant, ParticipantOptions, Preparation, ResourceError, ResourceManager,
    SettleError, Settlement, StopReason, TransactionId,
};
use unanimo_proto::ErrorReason;

use crate::join::{join, vote};
use crate::support::{FakeCoordinator, Log, Peer, World, commit_hash, eventually, reason, transaction};

/// A journal that another process of the participant may change.
#[derive(Clone)]
struct Journal {
    state: Arc<Mutex<SharedState>>,
    promises: Arc<Mutex<BTreeMap<TransactionId, Lookup>>>,
    /// Number of heartbeats.
    heartbeats: Arc<AtomicU64>,
    /// Locked while the disk stalls.
    disk: Arc<tokio::sync::Mutex<()>>,
    /// The generation in which each call of `commit` ran.
    commits: Arc<Mutex<Vec<Generation>>>,
    /// Number of lookups.
    lookups: Arc<AtomicU64>,
    /// Delays the answer of the next lookup until the sender is dropped.
    lookup_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// Like `lookup_gate`, for the next sync.
    sync_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// Like `lookup_gate`, for the next heartbeat.
    heartbeat_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// A transaction whose lookups fail.
    unreadable: Option<TransactionId>,
    /// The answer of `open_promises`.
    open: Vec<TransactionId>,
    /// Locked to stall the operations of this process.
    operating: Arc<tokio::sync::Mutex<()>>,
    /// Locked to stall its aborts.
    aborting: Arc<tokio::sync::Mutex<()>>,
    /// Locked to stall its commits.
    committing: Arc<tokio::sync::Mutex<()>>,
    /// Whether `settle` fails.
    is_read_only: Arc<AtomicBool>,
    /// Whether `abort` reports a lost promise while the transaction has a record.
    loses_aborts: bool,
    /// Whether a process has left.
    has_left: Arc<AtomicBool>,
    /// The reason with which `promise` refuses, if any.
    refusal: Option<String>,
    /// Whether another process writes a record before each heartbeat.
    is_busy: Arc<AtomicBool>,
    /// The call that fails because the storage is broken.
    broken: Option<&'static str>,
}

impl Journal {
    fn new() -> Self {
        let state = SharedState {
            witness: Witness {
                generation: Generation(1),
                position: Position(1),
            },
            is_confirmed: false,
            identity: None,
            closed: None,
            addresses: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            promises: Arc::default(),
            heartbeats: Arc::default(),
            disk: Arc::default(),
            commits: Arc::default(),
            lookups: Arc::default(),
            lookup_gate: Arc::default(),
            sync_gate: Arc::default(),
            heartbeat_gate: Arc::default(),
            unreadable: None,
            open: Vec::new(),
            operating: Arc::default(),
            aborting: Arc::default(),
            committing: Arc::default(),
            is_read_only: Arc::default(),
            loses_aborts: false,
            has_left: Arc::default(),
            refusal: None,
            is_busy: Arc::default(),
            broken: None,
        }
    }

    fn check(&self, call: &'static str) -> Result<(), ResourceError> {
        match self.broken == Some(call) {
            true => Err(ResourceError::failed(call)),
            false => Ok(()),
        }
    }

    fn answer<T: Send + 'static>(&self, answer: impl FnOnce(&mut SharedState) -> T) -> JournalFuture<'_, T> {
        let answer = answer(&mut self.state.lock().unwrap());
        Box::pin(async move { Ok(answer) })
    }
}

/// Delays an answer until the gate's sender is dropped.
async fn pass<T>(gate: Option<oneshot::Receiver<()>>, answer: impl Future<Output = T>) -> T {
    if let Some(gate) = gate {
        let _ = gate.await;
    }
    answer.await
}

impl SharedJournal for Journal {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        let state = self.answer(|state| {
            self.heartbeats.fetch_add(1, Ordering::Relaxed);
            state.witness.position.0 += u64::from(self.is_busy.load(Ordering::Relaxed));
            if !state.addresses.iter().any(|known| known == address) {
                state.addresses.push(address.to_owned());
            }
            state.clone()
        });
        Box::pin(pass(self.heartbeat_gate.lock().unwrap().take(), state))
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let _written = self.disk.lock().await;
            let mut state = self.state.lock().unwrap();
            if state.witness.generation == generation {
                (state.is_confirmed, state.identity) = (true, identity);
            }
            Ok(())
        })
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.answer(|_| self.has_left.store(true, Ordering::Relaxed))
    }

    fn promise(
        &self,
        transaction: TransactionId,
        _: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        self.answer(|state| {
            if let Some(reason) = self.refusal.clone() {
                return Promise::No { reason };
            }
            match self.promises.lock().unwrap().get(&transaction) {
                Some(Lookup::Promised { .. } | Lookup::Committed { .. }) => return Promise::Elsewhere,
                Some(Lookup::Closed { .. }) => {
                    return Promise::No {
                        reason: CLOSED.to_owned(),
                    };
                }
                _ => {}
            }
            let witness = state.witness;
            let promised = Lookup::Promised { witness, record };
            self.promises.lock().unwrap().insert(transaction, promised);
            Promise::Yes(witness)
        })
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        if self.unreadable == Some(transaction) {
            return Box::pin(async { Err(ResourceError::unavailable("lock timeout")) });
        }
        let found = self.promises.lock().unwrap().get(&transaction).cloned();
        let gate = self.lookup_gate.lock().unwrap().take();
        Box::pin(pass(gate, async { Ok(found.unwrap_or(Lookup::Nothing)) }))
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async { self.check("open_promises").map(|()| self.open.clone()) })
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        if self.is_read_only.load(Ordering::Relaxed) {
            return Box::pin(async { Err(ResourceError::unavailable("read-only")) });
        }
        let committed = Lookup::Committed { request };
        self.promises.lock().unwrap().insert(transaction, committed);
        self.answer(|_| ())
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(async move {
            self.check("sync")?;
            drop(self.disk.lock().await);
            let synced = self.answer(|state| {
                state.witness.position.0 += 1;
                state.witness
            });
            let gate = self.sync_gate.lock().unwrap().take();
            pass(gate, synced).await
        })
    }

    fn close_below(&self, _: TransactionId) -> JournalFuture<'_, ()> {
        self.answer(|_| ())
    }
}

impl ResourceManager for Journal {
    /// Answers ReadOnly to `read`, No to `no`, and Yes to any other operation. Before it checks for the promise of another process, it
    /// answers a transient No to `busy` and Yes to `unchecked`, and panics on `panic`.
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let _operated = self.operating.lock().await;
        assert_ne!(operation, "panic", "duplicate key");
        if operation == "busy" {
            let reason = "busy: no connection".to_owned();
            return Ok(Preparation::No { reason });
        }
        match self.promises.lock().unwrap().get(&transaction) {
            None | Some(Lookup::Unprepared { .. }) => {}
            Some(_) if operation == "unchecked" => {}
            Some(_) => return Err(ResourceError::elsewhere()),
        }
        Ok(match &operation[..] {
            b"read" => Preparation::ReadOnly,
            b"no" => Preparation::No {
                reason: "refused".to_owned(),
            },
            _ => Preparation::Yes {
                redo: "unpromised".into(),
            },
        })
    }

    async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        drop(self.committing.lock().await);
        let generation = self.state.lock().unwrap().witness.generation;
        self.commits.lock().unwrap().push(generation);
        match self.promises.lock().unwrap().get(&transaction) {
            Some(Lookup::Closed { .. }) => Err(ResourceError::promise_lost("no mark")),
            Some(Lookup::Unprepared { .. }) => Err(ResourceError::promise_lost("rolled back by hand")),
            _ => Ok(Durable::Already),
        }
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        drop(self.aborting.lock().await);
        let mut promises = self.promises.lock().unwrap();
        if self.loses_aborts && promises.contains_key(&transaction) {
            return Err(ResourceError::promise_lost("changed by hand"));
        }
        if redo.is_some_and(|redo| redo.is_empty()) {
            promises.remove(&transaction);
        }
        Ok(())
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        if settlement == Settlement::Abort {
            self.promises.lock().unwrap().remove(&transaction);
        }
        Ok(())
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        Ok(())
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        Some(Arc::new(self.clone()))
    }
}

fn options(coordinator: &FakeCoordinator) -> ParticipantOptions {
    let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
    let nodes = [coordinator.address.clone()];
    ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", nodes)
}

async fn until_refused(participant: &Participant) {
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Refused { .. })), "{stopped:?}");
}

/// Starts a process whose periodic re-registration is too rare to run during a test.
async fn start(coordinator: &FakeCoordinator, journal: Journal) -> (Participant, Peer) {
    start_with(options(coordinator), journal).await
}

async fn start_with(mut options: ParticipantOptions, journal: Journal) -> (Participant, Peer) {
    options.retry_pause_max = Duration::from_secs(3600);
    options.inquiry_after = Duration::from_secs(3600);
    options.acknowledge_within = Duration::from_secs(60);
    let participant = Participant::start(options, journal).await.unwrap();
    eventually("registered", || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    (participant, peer)
}

#[tokio::test]
async fn a_takeover_is_logged_only_if_it_takes_place() {
    let (log, _capturing) = Log::start();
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
    eventually("the first promise is looked up", || {
        journal.lookup_gate.lock().unwrap().is_none()
    })
    .await;
    assert_eq!(second.prepare_again(raced).await.unwrap().vote, Vote::Yes);
    drop(release);
    let takeovers =
        |promise: TransactionId| log.count(&format!("took over a promise in doubt transaction={promise}"));
    eventually("the second promise is taken over", || takeovers(orphan) > 0).await;
    assert_eq!(takeovers(raced), 0);
}

#[tokio::test]
async fn a_failing_lookup_does_not_delay_the_takeover_of_another_promise() {
    let (log, _capturing) = Log::start();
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
    eventually("the promise is taken over", || log.count(&takeover) > 0).await;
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
    eventually("the other process has noticed", || {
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
    eventually("the other process has noticed", || {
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

/// Another process may have committed the transaction, and deleted its mark. No heartbeat has reported the watermark yet, and the lookup
/// may fail.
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
    eventually("the watermark is read", || heartbeats() > before + 1).await;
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
        eventually("the first commit", || !commits().is_empty()).await;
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
        eventually("the sync", || journal.sync_gate.lock().unwrap().is_none()).await;
        journal.state.lock().unwrap().witness.generation = Generation(2);
        let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
        let before = heartbeats();
        eventually("a heartbeat", || heartbeats() > before).await;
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
        eventually("the lookup", || lookups() > before).await;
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
        eventually("preparing", || repeating.statistics().in_flight == 1).await;
        assert_eq!(first.prepare(promised, "x").await.unwrap().vote, Vote::Yes);
        let before = journal.lookups.load(Ordering::Relaxed);
        let finished = async {
            eventually("looked up", || journal.lookups.load(Ordering::Relaxed) > before).await;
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
        eventually("preparing", || repeating.statistics().in_flight == 1).await;
        let lost = lose_promise(&journal, &first).await;
        let before = journal.lookups.load(Ordering::Relaxed);
        let finished = async {
            eventually("looked up", || journal.lookups.load(Ordering::Relaxed) > before).await;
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
        eventually("a lookup", || journal.lookups.load(Ordering::Relaxed) > 0).await;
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
    eventually("registered", || participant.statistics().registered).await;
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
        eventually("a lookup", || journal.lookups.load(Ordering::Relaxed) > 0).await;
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

/// Starts a server for `holder`, and makes the journal's lookups name its address as the holder of the transaction.
async fn serve_holder(holder: &Participant, journal: &Journal, held: TransactionId) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let by = Some(listener.local_addr().unwrap().to_string());
    let serving = holder.clone();
    tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
}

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
        eventually("polling", || journal.lookups.load(Ordering::Relaxed) > 3).await;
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
    // The kernel accepts connections, and nothing reads from them.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let by = Some(frozen.local_addr().unwrap().to_string());
    let held = transaction(2);
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    let mut message = Peer::message(held, Some("x"));
    message.remaining = Duration::from_millis(200);
    // The call may time out before the branch votes No.
    let _ = peer.prepare_message(&message).await;
    eventually("the branch has ended", || participant.statistics().in_flight == 0).await;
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
    eventually("released", || participant.stuck_branches().is_empty()).await;
    // With a paused clock a busy machine cannot use up the timeouts.
    tokio::time::pause();
    participant.shutdown().await;
    assert!(journal.has_left.load(Ordering::Relaxed), "the shutdown timed out");
    let settled = settling.await.unwrap();
    assert!(matches!(settled, Err(SettleError::Stopped(_))), "{settled:?}");
}

#[tokio::test]
async fn heartbeats_continue_while_a_shutdown_waits_for_a_call() {
    let (world, journal) = (World::new(), Journal::new());
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    let _stalled = journal.operating.lock().await;
    let message = Peer::message(transaction(2), Some("x"));
    tokio::select! {
        voted = peer.prepare_message(&message) => panic!("{voted:?}"),
        () = eventually("running", || participant.statistics().in_flight == 1) => {}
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

/// Makes the next heartbeat hang until the returned sender is dropped.
async fn stall_heartbeat(journal: &Journal) -> oneshot::Sender<()> {
    let (stalled, gate) = oneshot::channel();
    *journal.heartbeat_gate.lock().unwrap() = Some(gate);
    eventually("a heartbeat", || journal.heartbeat_gate.lock().unwrap().is_none()).await;
    stalled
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

/// Waits until gRPC health reports this status for the participant's service.
async fn until_health(participant: &Participant, status: ServingStatus) {
    let mut health = HealthClient::new(participant.health_service());
    let service = "unanimo.v1.Participant".to_owned();
    let mut watched = health.watch(HealthCheckRequest { service }).await.unwrap();
    while watched.get_mut().message().await.unwrap().unwrap().status() != status {}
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
        () = eventually("heartbeats", || journal.heartbeats.load(Ordering::Relaxed) > 2) => {}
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
    // The next heartbeat finds another process, and syncs the journal before it registers the new list of addresses.
    let other = "127.0.0.1:10".to_owned();
    journal.state.lock().unwrap().addresses.push(other);
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    eventually("two more heartbeats", || heartbeats() > before + 1).await;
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
    // Each attempt to register begins with a heartbeat, and further heartbeats follow while the attempt waits.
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
    eventually("the next generation", || heartbeats() > before + 1).await;
    drop(stalled);
    held.begun().await;
    assert!(!participant.statistics().registered);
}

/// The process retries a refused registration, because a single node may be misconfigured. It stops once every node refuses its
/// connections.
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
    eventually("another attempt", || {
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
        eventually("another attempt", || coordinator.registrations().len() > 1).await;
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
    eventually("registered", || participant.statistics().registered).await;
    coordinator.refuse_registration(Some(ErrorReason::Malformed));
    until_refused(&participant).await;
}

#[tokio::test]
async fn only_refusals_at_an_unchanged_position_prove_an_old_copy() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let mut options = options(&coordinator);
    options.retry_pause_max = Duration::from_millis(10);
    let participant = Participant::start(options, journal.clone()).await.unwrap();
    eventually("registered", || participant.statistics().registered).await;
    journal.is_busy.store(true, Ordering::Relaxed);
    coordinator.refuse_registration(Some(ErrorReason::Outdated));
    tokio::select! {
        stopped = participant.stopped() => panic!("{stopped}"),
        () = eventually("many refusals", || coordinator.registrations().len() > 30) => {}
    }
    journal.is_busy.store(false, Ordering::Relaxed);
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(matches!(stopped, Ok(StopReason::Outdated { .. })), "{stopped:?}");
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
        eventually("three heartbeats", || heartbeats() >= before + 3).await;
        drop(release);
    };
    let (committed, ()) = tokio::join!(timeout(Duration::from_secs(50), second.commit(lost)), slow);
    assert_eq!(
        reason(&committed.unwrap().unwrap_err()),
        Some(ErrorReason::BadState)
    );
}

#[tokio::test]
async fn an_unreadable_promise_does_not_flood_the_log() {
    let (log, _capturing) = Log::start();
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let promised = Lookup::Promised {
        witness: journal.state.lock().unwrap().witness,
        record: Bytes::from_static(b"of a later version"),
    };
    journal.promises.lock().unwrap().insert(transaction(1), promised);
    tokio::select! {
        committed = peer.commit(transaction(1)) => panic!("{committed:?}"),
        () = eventually("many lookups", || journal.lookups.load(Ordering::Relaxed) > 100) => {}
    }
    let logged = log.count("cannot read a promise");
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
        eventually("all are looked up", || {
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
