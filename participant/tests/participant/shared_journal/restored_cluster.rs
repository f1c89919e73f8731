//! A restored cluster replaces a lost one. The processes adopt its identity, and report the decisions that
//! any of them has received.

use std::fmt::Debug;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{PromiseState, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_participant::Participant;
use unanimo_participant::shared_journal::Lookup;
use unanimo_proto::storage::{decode_shared_promise, encode_shared_promise};
use unanimo_proto::{ErrorReason, PrepareVote};

use super::{Journal, options, stall_heartbeat, start, start_with};
use crate::support::{FakeCoordinator, Peer, advance_until, commit_hash, reason, transaction};

const LOST: ClusterIdentity = ClusterIdentity::from_u128(1);
const RESTORED: ClusterIdentity = ClusterIdentity::from_u128(2);

/// Sends Commits with the identity of a restored cluster until the process has adopted that identity.
async fn until_adopted(peer: &Peer) {
    // The transaction is unknown, so the process refuses the Commit in any case. The reason shows whether the
    // process has adopted the identity.
    let refused = async || {
        reason(
            &peer
                .commit_with_identity(RESTORED, transaction(1))
                .await
                .unwrap_err(),
        )
    };
    let adopted = async {
        while refused().await == Some(ErrorReason::WrongCluster) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), adopted).await.unwrap();
}

#[tokio::test]
async fn processes_follow_a_restored_cluster_at_its_first_call() {
    let coordinator = FakeCoordinator::start();
    coordinator.set_identity(LOST);
    let (_participant, peer) = start(&coordinator, Journal::new()).await;
    coordinator.set_identity(RESTORED);
    let refused = peer.commit_with_identity(RESTORED, transaction(1)).await;
    assert_eq!(reason(&refused.unwrap_err()), Some(ErrorReason::WrongCluster));
    until_adopted(&peer).await;
}

#[tokio::test]
async fn a_restored_cluster_that_calls_just_before_a_heartbeat_is_adopted() {
    let coordinator = FakeCoordinator::start();
    coordinator.set_identity(LOST);
    let journal = Journal::new();
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    coordinator.set_identity(RESTORED);

    tokio::time::pause();
    let heartbeats = || journal.heartbeats.load(Ordering::Relaxed);
    let before = heartbeats();
    advance_until("a heartbeat", || heartbeats() > before).await;
    // The next heartbeat is due during the backoff that follows the call.
    tokio::time::advance(Duration::from_millis(985)).await;
    let refused = peer.commit_with_identity(RESTORED, transaction(1)).await;
    assert_eq!(reason(&refused.unwrap_err()), Some(ErrorReason::WrongCluster));
    tokio::time::resume();

    let is_adopted = || journal.state.lock().unwrap().identity == Some(RESTORED);
    wait_until("the restored cluster is adopted", async || is_adopted()).await;
}

#[tokio::test]
async fn a_restored_cluster_learns_decisions_that_another_process_applied() {
    let coordinator = FakeCoordinator::start();
    coordinator.set_identity(LOST);
    let journal = Journal::new();
    let (_participant, peer) = start(&coordinator, journal.clone()).await;
    let [in_doubt, committed, aborted] = [2, 3, 4].map(transaction);
    let promised = (Vote::Yes, Some(PromiseState::InDoubt));
    for promise in [in_doubt, committed, aborted] {
        let voted = peer.prepare(promise, "x").await.unwrap();
        assert_eq!((voted.vote, voted.promise), promised);
    }
    // Another process has received two decisions before the cluster was lost.
    let request = commit_hash();
    let ended = [
        (committed, Lookup::Committed { request }),
        (aborted, Lookup::Nothing),
    ];
    journal.promises.lock().unwrap().extend(ended);
    coordinator.set_identity(RESTORED);
    until_adopted(&peer).await;

    let repeated = async |promise| {
        let voted = peer.prepare_again(promise).await.unwrap();
        (voted.vote, voted.promise)
    };
    assert_eq!(repeated(in_doubt).await, promised);
    assert_eq!(
        repeated(committed).await,
        (Vote::Yes, Some(PromiseState::Committed))
    );
    assert!(matches!(repeated(aborted).await, (Vote::No { .. }, None)));
}

/// A process that the others can call.
struct Process {
    peer: Peer,
    /// Has its own gates, locks and counters.
    journal: Journal,
}

impl Process {
    async fn start(coordinator: &FakeCoordinator, shared: &Journal) -> Self {
        let journal = Journal {
            state: Arc::clone(&shared.state),
            promises: Arc::clone(&shared.promises),
            ..Journal::new()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut options = options(coordinator);
        options.address = listener.local_addr().unwrap().to_string();
        let (participant, peer) = start_with(options, journal.clone()).await;
        tokio::spawn(async move { participant.serve(listener, std::future::pending()).await });
        Self { peer, journal }
    }

    /// Asserts that a call stays unanswered for more heartbeats than are needed to complete the list of
    /// processes.
    async fn assert_pending(&self, call: Pin<&mut impl Future<Output: Debug>>) {
        let count = || self.journal.heartbeats.load(Ordering::Relaxed);
        let until = count() + 6;
        tokio::select! {
            biased;
            answer = call => panic!("{answer:?}"),
            () = wait_until("heartbeats", async || count() >= until) => {}
        }
    }
}

/// Two processes with a promise to the lost cluster.
struct Service {
    coordinator: FakeCoordinator,
    /// The process that has made the promise, and gets the restored cluster's Prepare.
    voter: Process,
    /// The process that gets the lost cluster's decision.
    applier: Process,
    promise: TransactionId,
}

impl Service {
    async fn start() -> Self {
        let (coordinator, journal, promise) = (FakeCoordinator::start(), Journal::new(), transaction(2));
        coordinator.set_identity(LOST);
        let voter = Process::start(&coordinator, &journal).await;
        let applier = Process::start(&coordinator, &journal).await;
        voter.peer.yes(promise).await;
        // The applier takes the promise over, so a decision needs no lookup.
        applier.peer.prepare_again(promise).await.unwrap();
        Self {
            coordinator,
            voter,
            applier,
            promise,
        }
    }

    /// Delivers a Commit, which the applier cannot apply while the guard lives.
    async fn stall_commit(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let stalled = self.applier.journal.committing.lock().await;
        assert!(self.applier.peer.commit(self.promise).now_or_never().is_none());
        stalled
    }

    /// Lists a frozen process: its kernel accepts connections, but the process never reads from them.
    async fn list_frozen_process(&self) -> TcpListener {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = frozen.local_addr().unwrap().to_string();
        self.voter.journal.state.lock().unwrap().addresses.push(address);
        frozen
    }

    async fn restore(&self) {
        self.coordinator.set_identity(RESTORED);
        until_adopted(&self.voter.peer).await;
    }

    async fn vote(&self) -> Option<PromiseState> {
        report(self.voter.peer.prepare_again(self.promise).await)
    }
}

/// The state in a Yes; None for a No.
fn report(voted: Result<PrepareVote, Status>) -> Option<PromiseState> {
    let voted = voted.unwrap();
    assert_eq!(
        voted.promise.is_none(),
        matches!(voted.vote, Vote::No { .. }),
        "{voted:?}"
    );
    voted.promise
}

#[tokio::test]
async fn a_promise_is_in_doubt_if_no_process_has_a_decision() {
    let service = Service::start().await;
    service.restore().await;
    assert_eq!(service.vote().await, Some(PromiseState::InDoubt));
}

#[tokio::test]
async fn a_restored_cluster_learns_a_commit_that_another_process_is_applying() {
    let service = Service::start().await;
    let _stalled = service.stall_commit().await;
    service.restore().await;
    assert_eq!(service.vote().await, Some(PromiseState::Committed));
}

#[tokio::test]
async fn a_restored_cluster_learns_an_abort_that_another_process_is_applying() {
    let service = Service::start().await;
    let _stalled = service.applier.journal.aborting.lock().await;
    assert!(
        service
            .applier
            .peer
            .abort(service.promise)
            .now_or_never()
            .is_none()
    );
    service.restore().await;
    assert_eq!(service.vote().await, None);
}

#[tokio::test]
async fn a_process_that_starts_after_the_restore_asks_the_others_about_a_retried_operation() {
    let service = Service::start().await;
    let _stalled = service.stall_commit().await;
    service.restore().await;
    let later = Process::start(&service.coordinator, &service.voter.journal).await;
    let retry = || later.peer.prepare(service.promise, "yes");
    assert_eq!(
        reason(&retry().await.unwrap_err()),
        Some(ErrorReason::OutcomeUnknown)
    );
    assert_eq!(report(retry().await), Some(PromiseState::Committed));
}

#[tokio::test]
async fn a_vote_waits_for_a_process_that_still_accepts_decisions_of_the_lost_cluster() {
    let service = Service::start().await;
    let stalled = stall_heartbeat(&service.applier.journal).await;
    service.restore().await;
    let mut voting = pin!(service.vote());
    service.voter.assert_pending(voting.as_mut()).await;
    // The decision is applied after the voter's first read of the journal.
    service.applier.peer.abort(service.promise).await.unwrap();
    drop(stalled);
    assert_eq!(voting.await, None);
}

#[tokio::test]
async fn a_vote_waits_for_a_frozen_process_until_it_is_fenced() {
    let service = Service::start().await;
    let frozen = service.list_frozen_process().await;
    service.restore().await;
    let mut voting = pin!(service.vote());
    // The second connection follows the timeout of the first query.
    let retried = async { [frozen.accept().await, frozen.accept().await] };
    let _connections = tokio::select! {
        voted = &mut voting => panic!("{voted:?}"),
        connections = retried => connections,
    };
    service.voter.journal.state.lock().unwrap().addresses.pop();
    assert_eq!(voting.await, Some(PromiseState::InDoubt));
}

#[tokio::test]
async fn a_vote_waits_for_an_abort_behind_a_repeated_operation() {
    let (service, promise) = (Service::start().await, transaction(3));
    service.voter.peer.yes(promise).await;
    let Process { peer, journal } = &service.applier;
    let stalled = journal.operating.lock().await;
    assert!(peer.prepare(promise, "yes").now_or_never().is_none());
    assert!(peer.abort(promise).now_or_never().is_none());
    service.restore().await;
    let mut voting = pin!(service.voter.peer.prepare_again(promise));
    service.voter.assert_pending(voting.as_mut()).await;
    drop(stalled);
    assert_eq!(report(voting.await), None);
}

#[tokio::test]
async fn a_promise_of_an_earlier_version_gets_a_vote_without_the_other_processes() {
    let service = Service::start().await;
    let journal = &service.voter.journal;
    for found in journal.promises.lock().unwrap().values_mut() {
        let Lookup::Promised { record, .. } = found else {
            panic!("{found:?}")
        };
        *record = encode_shared_promise(service.promise, &decode_shared_promise(record).unwrap().0, None);
    }
    let _frozen = service.list_frozen_process().await;
    let later = Process::start(&service.coordinator, journal).await;
    let voted = later.peer.prepare_again(service.promise).await;
    assert_eq!(report(voted), Some(PromiseState::InDoubt));
}

#[tokio::test]
async fn a_late_answer_of_the_lost_cluster_to_an_inquiry_is_ignored() {
    let (coordinator, promise) = (FakeCoordinator::start(), transaction(2));
    coordinator.set_identity(LOST);
    coordinator.commit(promise);
    let delayed = coordinator.delay_inquiry();
    let mut options = options(&coordinator);
    options.inquiry_after = Duration::ZERO;
    options.retry_pause_max = Duration::from_secs(3600);
    let participant = Participant::start(options, Journal::new()).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    peer.yes(promise).await;
    wait_until("an inquiry", async || !coordinator.inquiries().is_empty()).await;
    coordinator.abort(promise);
    coordinator.set_identity(RESTORED);
    until_adopted(&peer).await;
    drop(delayed);
    wait_until("the branch has ended", async || {
        participant.statistics().in_flight == 0
    })
    .await;
    assert_eq!(participant.statistics().committed, 0);
}

#[tokio::test]
async fn a_decision_is_refused_if_its_cluster_is_replaced_during_the_lookup() {
    let (service, promise) = (Service::start().await, transaction(3));
    service.voter.peer.yes(promise).await;
    let Process { peer, journal } = &service.applier;
    let (stalled, gate) = oneshot::channel();
    *journal.lookup_gate.lock().unwrap() = Some(gate);
    let restoring = async {
        wait_until("a lookup", async || journal.lookup_gate.lock().unwrap().is_none()).await;
        service.restore().await;
        let voted = service.voter.peer.prepare_again(promise).await;
        assert_eq!(report(voted), Some(PromiseState::InDoubt));
        drop(stalled);
    };
    let (committed, ()) = tokio::join!(peer.commit_with_identity(LOST, promise), restoring);
    assert_eq!(reason(&committed.unwrap_err()), Some(ErrorReason::OutcomeUnknown));
    assert_eq!(*journal.commits.lock().unwrap(), []);
}

#[tokio::test]
async fn a_process_refuses_another_cluster_from_the_end_of_its_recovery() {
    let (coordinator, journal) = (FakeCoordinator::start(), Journal::new());
    journal.state.lock().unwrap().identity = Some(RESTORED);
    // Lets only the heartbeat of the recovery pass.
    let stalling = async {
        drop(stall_heartbeat(&journal).await);
        stall_heartbeat(&journal).await
    };
    let starting = Participant::start(options(&coordinator), journal.clone());
    let (_stalled, participant) = tokio::join!(stalling, starting);
    let refused = Peer::new(&participant.unwrap())
        .commit_with_identity(LOST, transaction(2))
        .await;
    assert_eq!(reason(&refused.unwrap_err()), Some(ErrorReason::WrongCluster));
}

#[tokio::test]
async fn a_query_to_a_frozen_process_does_not_keep_a_process_from_leaving() {
    let service = Service::start().await;
    let frozen = service.list_frozen_process().await;
    service.restore().await;
    let mut options = options(&service.coordinator);
    // Shorter than the timeout of a query.
    options.shutdown_patience = Duration::from_millis(100);
    let journal = service.voter.journal.clone();
    let (asking, peer) = start_with(options, journal.clone()).await;
    assert!(peer.prepare_again(service.promise).now_or_never().is_none());
    let _connection = frozen.accept().await.unwrap();
    tokio::time::pause();
    asking.shutdown().await;
    assert!(journal.has_left.load(Ordering::Relaxed));
}
