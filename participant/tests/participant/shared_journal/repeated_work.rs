//! A repeated call reaches a process after another one has promised the transaction. The repeated work must
//! not determine an answer.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::sync::{OwnedMutexGuard, oneshot};
use unanimo_core::table::Witness;
use unanimo_core::{PromiseState, Timestamp, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{Participant, Parts};
use unanimo_proto::{ErrorReason, PrepareMessage};
use unanimo_transport::Clock;

use super::{Journal, options, start_with};
use crate::join::{commit, join, prepare, vote};
use crate::support::{FakeCoordinator, Peer, World, commit_hash, reason, transaction};

/// Starts a process that still answers a Prepare long after its deadline.
async fn start(coordinator: &FakeCoordinator, journal: Journal) -> (Participant, Peer) {
    let mut options = options(coordinator);
    options.vote_margin = Duration::from_secs(60);
    start_with(options, journal).await
}

/// The state of the repeated work when a coordinator's message arrives.
#[derive(Clone, Copy, Debug)]
enum Work {
    Running,
    Read,
    Written,
    RollingBack,
    Refused,
}

impl Work {
    const ALL: [Self; 5] = [
        Self::Running,
        Self::Read,
        Self::Written,
        Self::RollingBack,
        Self::Refused,
    ];
}

/// The process that has received the repeated call.
struct Repeater {
    participant: Participant,
    peer: Peer,
    journal: Journal,
    transaction: TransactionId,
    /// Stalls the running call of the resource manager.
    stall: Option<OwnedMutexGuard<()>>,
}

impl Repeater {
    /// Brings the work into this state. From then on the journal returns `found`.
    async fn start(world: &World, work: Work, found: Lookup) -> Self {
        let (journal, transaction) = (Journal::new(), transaction(2));
        let (participant, peer) = start(&world.coordinator, journal.clone()).await;
        let join = |operation| join(world, &participant, transaction, operation);
        let mut stall = None;
        match work {
            Work::Running => {
                stall = Some(Arc::clone(&journal.operating).lock_owned().await);
                assert!(join("unchecked").now_or_never().is_none());
            }
            Work::Read => join("read").await.unwrap(),
            Work::Written => join("x").await.unwrap(),
            Work::RollingBack => {
                stall = Some(Arc::clone(&journal.aborting).lock_owned().await);
                join("read").await.unwrap();
                join("no").await.unwrap_err();
            }
            Work::Refused => drop(join("no").await.unwrap_err()),
        }
        journal.promises.lock().unwrap().insert(transaction, found);
        Self {
            participant,
            peer,
            journal,
            transaction,
            stall,
        }
    }

    /// Sends a message, and ends the stall once the process has read the journal.
    async fn send<T>(&mut self, message: impl AsyncFnOnce(&Peer, TransactionId) -> T) -> T {
        let resume = async {
            wait_until("a lookup", async || {
                self.journal.lookups.load(Ordering::Relaxed) > 0
            })
            .await;
            self.stall.take();
            std::future::pending().await
        };
        tokio::select! {
            answer = message(&self.peer, self.transaction) => answer,
            never = resume => never,
        }
    }
}

/// The states of the journal after another process's promise, commit and close.
async fn journal_states(world: &World) -> [Lookup; 3] {
    let (journal, promised) = (Journal::new(), transaction(2));
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    join(world, &participant, promised, "x").await.unwrap();
    assert_eq!(vote(&peer, promised).await, Vote::Yes);
    let promise = journal.promises.lock().unwrap()[&promised].clone();
    let (request, below) = (prepare(promised).request_hash, transaction(3));
    [promise, Lookup::Committed { request }, Lookup::Closed { below }]
}

#[tokio::test]
async fn the_journal_outvotes_repeated_work() {
    let world = World::new();
    let expected = [
        Ok((Vote::Yes, Some(PromiseState::InDoubt))),
        Ok((Vote::Yes, Some(PromiseState::Committed))),
        Err(Some(ErrorReason::Expired)),
    ];
    for (found, expected) in journal_states(&world).await.into_iter().zip(expected) {
        for work in Work::ALL {
            for remaining in [Duration::from_secs(60), Duration::ZERO] {
                let mut process = Repeater::start(&world, work, found.clone()).await;
                let message = PrepareMessage {
                    remaining,
                    ..prepare(process.transaction)
                };
                let voted = process
                    .send(async |peer, _| peer.prepare_message(&message).await)
                    .await;
                let voted = voted
                    .map(|voted| (voted.vote, voted.promise))
                    .map_err(|error| reason(&error));
                assert_eq!(voted, expected, "{work:?}, {remaining:?} before the deadline");
            }
        }
    }
}

#[tokio::test]
async fn a_commit_ends_repeated_work_without_an_alarm() {
    let world = World::new();
    for (found, commits) in journal_states(&world).await.into_iter().zip([1, 0, 0]) {
        for work in Work::ALL {
            let mut process = Repeater::start(&world, work, found.clone()).await;
            let answer = process
                .send(async |peer, id| peer.commit_wire(commit(id)).await)
                .await;
            assert!(answer.is_ok(), "{work:?}, {found:?}: {answer:?}");
            assert_eq!(process.journal.commits.lock().unwrap().len(), commits, "{work:?}");
            process.stall.take();
            let statistics = || process.participant.statistics();
            wait_until("the work has ended", async || statistics().in_flight == 0).await;
            assert_eq!(
                (statistics().violations, statistics().joins_expired),
                (0, 0),
                "{work:?}"
            );
        }
    }
}

#[tokio::test]
async fn the_caller_of_repeated_work_learns_why_it_is_rolled_back() {
    let (world, journal, repeated) = (World::new(), Journal::new(), transaction(2));
    let [_, committed, _] = journal_states(&world).await;
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    let _stalled = journal.operating.lock().await;
    let mut joining = pin!(join(&world, &participant, repeated, "unchecked"));
    assert!(joining.as_mut().now_or_never().is_none());
    journal.promises.lock().unwrap().insert(repeated, committed);
    peer.commit_wire(commit(repeated)).await.unwrap();
    let refusal = joining.await.unwrap_err().to_string();
    assert!(refusal.contains("has already promised or finished"), "{refusal}");
}

#[tokio::test]
async fn a_refusal_does_not_wait_for_the_lock_of_its_own_work() {
    let world = World::new();
    for work in [Work::Running, Work::RollingBack] {
        let process = Repeater::start(&world, work, Lookup::Held { by: None }).await;
        let voted = vote(&process.peer, process.transaction).await;
        assert!(matches!(voted, Vote::No { .. }), "{work:?}: {voted}");
    }
}

#[tokio::test]
async fn a_repeated_operation_of_a_closed_transaction_gets_no_vote() {
    let (world, journal) = (World::new(), Journal::new());
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    for (number, operation) in [(2, "no"), (3, "busy")] {
        let (closed, below) = (transaction(number), transaction(number + 1));
        journal
            .promises
            .lock()
            .unwrap()
            .insert(closed, Lookup::Closed { below });
        let refused = peer.prepare(closed, operation).await.unwrap_err();
        assert_eq!(reason(&refused), Some(ErrorReason::Expired), "{operation}");
    }
    let statistics = participant.statistics();
    assert_eq!((statistics.expired, statistics.voted_no), (2, 0));
}

#[tokio::test]
async fn a_commit_of_joined_work_without_any_promise_raises_an_alarm() {
    let world = World::new();
    let process = Repeater::start(&world, Work::Written, Lookup::Held { by: None }).await;
    process
        .peer
        .commit_wire(commit(process.transaction))
        .await
        .unwrap_err();
    let statistics = process.participant.statistics();
    assert_eq!((statistics.violations, statistics.joins_expired), (1, 0));
}

#[tokio::test]
async fn repeated_work_does_not_vote_while_the_promise_is_unreadable() {
    let world = World::new();
    let [_, committed, _] = journal_states(&world).await;
    let unreadable = Lookup::Promised {
        witness: Witness::default(),
        record: "of a later version".into(),
    };
    let process = Repeater::start(&world, Work::Written, unreadable).await;
    let mut voting = pin!(vote(&process.peer, process.transaction));
    tokio::select! {
        voted = &mut voting => panic!("{voted}"),
        () = wait_until("polling", async || process.journal.lookups.load(Ordering::Relaxed) > 2) => {}
    }
    process
        .journal
        .promises
        .lock()
        .unwrap()
        .insert(process.transaction, committed);
    assert_eq!(voting.await, Vote::Yes);
}

#[tokio::test]
async fn the_promise_of_a_silent_holder_counts_at_the_deadline() {
    let (world, journal) = (World::new(), Journal::new());
    let (_participant, peer) = start(&world.coordinator, journal.clone()).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (held, by) = (transaction(2), Some(silent.local_addr().unwrap().to_string()));
    let holder = Journal::new();
    let (_holder, holder_peer) = start(&world.coordinator, holder.clone()).await;
    holder_peer.yes(held).await;
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
    let mut message = Peer::message(held, Some("x"));
    message.remaining = Duration::from_millis(100);
    let (stalled, gate) = oneshot::channel();
    *journal.lookup_gate.lock().unwrap() = Some(gate);
    let promising = async {
        wait_until("a lookup", async || journal.lookups.load(Ordering::Relaxed) > 0).await;
        journal
            .promises
            .lock()
            .unwrap()
            .append(&mut holder.promises.lock().unwrap());
        drop(stalled);
    };
    let (voted, ()) = tokio::join!(peer.prepare_message(&message), promising);
    assert_eq!(voted.unwrap().vote, Vote::Yes);
}

/// A clock that steps forward by a second at each reading.
struct SteppingClock(AtomicU64);

impl Clock for SteppingClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.0.fetch_add(1000, Ordering::Relaxed))
    }
}

#[tokio::test]
async fn a_committed_transaction_gets_a_yes_whenever_its_deadline_passes() {
    let (world, journal) = (World::new(), Journal::new());
    let clock = Arc::new(SteppingClock(world.clock.now().unix_ms().into()));
    let parts = Parts {
        clock,
        ..world.parts()
    };
    let mut options = options(&world.coordinator);
    options.vote_margin = Duration::from_secs(60);
    let participant = Participant::start_with(options, parts, journal.clone());
    let participant = participant.await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    for readings in 1..12 {
        let mut message = Peer::message(transaction(readings.into()), Some("no"));
        message.remaining = Duration::from_secs(readings);
        let request = commit_hash();
        journal
            .promises
            .lock()
            .unwrap()
            .insert(message.transaction, Lookup::Committed { request });
        let voted = Peer::new(&participant).prepare_message(&message).await.unwrap();
        assert_eq!(
            voted.vote,
            Vote::Yes,
            "the deadline passes after {readings} readings"
        );
    }
}

#[tokio::test]
async fn work_with_an_empty_redo_does_not_roll_back_the_promise_of_a_peer() {
    let (world, journal, repeated) = (World::new(), Journal::new(), transaction(2));
    let [promised, ..] = journal_states(&world).await;
    let (participant, peer) = start(&world.coordinator, journal.clone()).await;
    join(&world, &participant, repeated, "no redo").await.unwrap();
    journal
        .promises
        .lock()
        .unwrap()
        .insert(repeated, promised.clone());
    peer.commit_wire(commit(repeated)).await.unwrap();
    assert_eq!(journal.promises.lock().unwrap().get(&repeated), Some(&promised));
}
