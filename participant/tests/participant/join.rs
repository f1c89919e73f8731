//! Branches of interactive transactions: operations join first, and the later Prepare carries none.

use std::time::Duration;

use futures::FutureExt as _;
use unanimo_core::{RequestHash, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_journal::Disk as _;
use unanimo_participant::{BadContext, Bytes, Context, JoinError, Participant, StopReason};
use unanimo_proto::{ErrorReason, PrepareMessage, v1};
use unanimo_transport::Clock as _;

use crate::support::{Call, Peer, World, advance_until, reason, transaction};

fn context(world: &World, transaction: TransactionId, remaining: Duration) -> Context {
    Context {
        cluster: "test".parse().unwrap(),
        transaction,
        deadline: world.clock.now().after(remaining),
        remaining,
    }
}

pub(crate) async fn join(
    world: &World,
    participant: &Participant,
    transaction: TransactionId,
    operation: &'static str,
) -> Result<(), JoinError> {
    let context = context(world, transaction, Duration::from_secs(60));
    participant.join(&context, Bytes::from(operation)).await
}

/// The Prepare that a coordinator sends at the commit of an interactive transaction.
pub(crate) fn prepare(transaction: TransactionId) -> PrepareMessage {
    let message = Peer::message(transaction, None);
    PrepareMessage {
        request_hash: RequestHash::of_members(&message.members),
        ..message
    }
}

pub(crate) fn commit(transaction: TransactionId) -> v1::CommitRequest {
    let hash = prepare(transaction).request_hash;
    v1::CommitRequest {
        request_hash: hash.as_bytes().to_vec().into(),
        ..Peer::commit_request(transaction)
    }
}

pub(crate) async fn vote(peer: &Peer, transaction: TransactionId) -> Vote {
    peer.prepare_message(&prepare(transaction)).await.unwrap().vote
}

#[tokio::test]
async fn joined_work_is_promised_and_committed() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    join(&world, &participant, tx, "yes one").await.unwrap();
    assert_eq!(world.recorder.holds(), [tx]);
    assert_eq!(world.recorder.applied(tx), 0);
    join(&world, &participant, tx, "yes two").await.unwrap();
    join(&world, &participant, tx, "read").await.unwrap();
    assert_eq!(vote(&peer, tx).await, Vote::Yes);
    assert_eq!(vote(&peer, tx).await, Vote::Yes);
    peer.commit_wire(commit(tx)).await.unwrap();
    assert_eq!(world.recorder.applied(tx), 1);
    let after = join(&world, &participant, tx, "yes three").await.unwrap_err();
    assert!(matches!(after, JoinError::Refused { .. }), "{after}");
    let statistics = participant.statistics();
    assert_eq!((statistics.joined, statistics.joins_refused), (3, 1));
    assert_eq!((statistics.in_flight, statistics.joins_expired), (0, 0));
    assert_eq!(world.recorder.violations(), [] as [&str; 0]);
}

#[tokio::test]
async fn an_abort_and_a_refusal_release_every_hold() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (aborted, refused) = (transaction(1), transaction(2));
    for tx in [aborted, refused] {
        join(&world, &participant, tx, "yes").await.unwrap();
    }
    peer.abort(aborted).await.unwrap();
    assert_eq!(world.recorder.holds(), [refused]);
    let error = join(&world, &participant, refused, "no seat").await.unwrap_err();
    assert!(
        matches!(&error, JoinError::Refused { reason } if reason == "seat"),
        "{error}"
    );
    wait_until("the holds are released", async || {
        world.recorder.holds().is_empty()
    })
    .await;
    for tx in [aborted, refused] {
        assert!(join(&world, &participant, tx, "yes").await.is_err());
        assert!(matches!(vote(&peer, tx).await, Vote::No { .. }));
    }
    assert_eq!(participant.statistics().in_flight, 0);
    assert_eq!(world.recorder.violations(), [] as [&str; 0]);
}

#[tokio::test]
async fn joined_work_is_aborted_at_its_deadline() {
    let world = World::new();
    let mut options = world.options();
    options.joined_for_at_most = Duration::from_secs(30);
    let (participant, peer) = world.start_with(options).await;
    tokio::time::pause();
    let (short, long, slow) = (transaction(1), transaction(2), transaction(3));
    let brief = context(&world, short, Duration::from_secs(5));
    participant.join(&brief, Bytes::from("yes")).await.unwrap();
    // A context cannot ask for more time than the participant allows.
    let unlimited = context(&world, long, Duration::MAX);
    participant.join(&unlimited, Bytes::from("yes")).await.unwrap();
    world.recorder.hold(Call::Prepare);
    let late = context(&world, slow, Duration::from_secs(5));
    let late = participant.join(&late, Bytes::from("yes")).await.unwrap_err();
    assert!(
        matches!(&late, JoinError::Refused { reason } if reason.contains("deadline")),
        "{late}"
    );
    // A running operation is not cancelled: it could take its holds after the abort.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(world.recorder.count(Call::Abort, slow), 0);
    world.recorder.release(Call::Prepare);
    advance_until("the short branches release their holds", || {
        world.recorder.holds() == [long]
    })
    .await;
    advance_until("both short branches expire", || {
        participant.statistics().joins_expired == 2
    })
    .await;
    tokio::time::sleep(Duration::from_secs(25)).await;
    advance_until("the long branch releases its holds", || {
        world.recorder.holds().is_empty()
    })
    .await;
    for tx in [short, long, slow] {
        assert!(matches!(vote(&peer, tx).await, Vote::No { .. }));
        assert_eq!(world.recorder.count(Call::Abort, tx), 1);
    }
    assert_eq!(participant.statistics().in_flight, 0);
}

#[tokio::test]
async fn a_promise_outlives_the_deadline_of_its_work() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    join(&world, &participant, tx, "yes").await.unwrap();
    assert_eq!(vote(&peer, tx).await, Vote::Yes);
    tokio::time::pause();
    world.clock.advance(Duration::from_secs(3600));
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(world.recorder.holds(), [tx]);
    peer.commit_wire(commit(tx)).await.unwrap();
    assert_eq!(world.recorder.applied(tx), 1);
    assert_eq!(participant.statistics().joins_expired, 0);
}

#[tokio::test]
async fn a_crash_loses_joined_work_and_keeps_prepared_branches() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (joined, promised) = (transaction(1), transaction(2));
    for tx in [joined, promised] {
        join(&world, &participant, tx, "yes").await.unwrap();
    }
    assert_eq!(vote(&peer, promised).await, Vote::Yes);
    drop((participant, peer));
    world.crash(0);
    let (participant, peer) = world.start().await;
    assert_eq!(world.recorder.holds(), [promised]);
    assert!(matches!(vote(&peer, joined).await, Vote::No { .. }));
    peer.commit_wire(commit(promised)).await.unwrap();
    assert_eq!(
        (world.recorder.applied(joined), world.recorder.applied(promised)),
        (0, 1)
    );
    drop(participant);
}

#[tokio::test]
async fn a_branch_with_an_operation_in_flight_votes_no() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    join(&world, &participant, tx, "yes").await.unwrap();
    world.recorder.hold(Call::Extend);
    let (task_world, task_participant) = (world.clone(), participant.clone());
    let joining = tokio::spawn(async move { join(&task_world, &task_participant, tx, "yes").await });
    wait_until("the resource manager runs extend", async || {
        world.recorder.count(Call::Extend, tx) == 1
    })
    .await;
    let busy = join(&world, &participant, tx, "yes").await.unwrap_err();
    assert!(
        matches!(busy, JoinError::Busy) && busy.changed_nothing(),
        "{busy}"
    );
    assert!(matches!(vote(&peer, tx).await, Vote::No { .. }));
    assert!(matches!(joining.await.unwrap(), Err(JoinError::Refused { .. })));
    world.recorder.release(Call::Extend);
    wait_until("the holds are released", async || {
        world.recorder.holds().is_empty()
    })
    .await;
    assert_eq!(world.recorder.violations(), [] as [&str; 0]);
}

#[tokio::test]
async fn invalid_operations_are_refused_before_the_resource_manager_is_called() {
    let world = World::new();
    let mut options = world.options();
    options.in_flight = 1;
    options.request.operation_bytes = 8;
    let (participant, peer) = world.start_with(options).await;
    let (first, second) = (transaction(1), transaction(2));
    let error = join(&world, &participant, first, "yes, but it is long")
        .await
        .unwrap_err();
    assert!(
        matches!(error, JoinError::TooLarge { bytes: 19, limit: 8 }),
        "{error}"
    );
    let foreign = Context {
        cluster: "elsewhere".parse().unwrap(),
        ..context(&world, first, Duration::from_secs(1))
    };
    let error = participant.join(&foreign, Bytes::from("yes")).await.unwrap_err();
    assert_eq!(reason(&error.into()), Some(ErrorReason::WrongCluster));
    join(&world, &participant, first, "yes").await.unwrap();
    // The limit is one branch in flight; the active transaction continues.
    let error = join(&world, &participant, second, "yes").await.unwrap_err();
    assert!(error.changed_nothing(), "{error}");
    assert_eq!(reason(&error.into()), Some(ErrorReason::Overloaded));
    join(&world, &participant, first, "yes").await.unwrap();
    assert_eq!(vote(&peer, first).await, Vote::Yes);
    assert_eq!(world.recorder.count(Call::Prepare, second), 0);
    participant.shutdown().await;
    let error = join(&world, &participant, second, "yes").await.unwrap_err();
    assert_eq!(reason(&error.into()), Some(ErrorReason::ShuttingDown));
}

fn participant_id(name: &str) -> unanimo_participant::ParticipantId {
    name.parse().unwrap()
}

#[tokio::test]
async fn a_forged_list_of_members_gets_no_promise() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let tx = transaction(1);
    join(&world, &participant, tx, "yes").await.unwrap();
    let forged = PrepareMessage {
        members: [participant_id("stock"), participant_id("forged")].into(),
        ..prepare(tx)
    };
    let answer = peer.prepare_message(&forged).await.unwrap().vote;
    assert!(matches!(answer, Vote::No { .. }), "{answer}");
    // The branch is unchanged.
    assert_eq!(world.recorder.holds(), [tx]);
    assert_eq!(vote(&peer, tx).await, Vote::Yes);
}

#[tokio::test]
async fn a_join_with_a_future_id_is_refused_without_state() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let day = Duration::from_secs(24 * 60 * 60);
    let at = |time| TransactionId::new(time, 7);
    let far = [
        at(world.clock.now().after(2 * day + Duration::from_secs(1))),
        TransactionId::new(unanimo_core::Timestamp::from_unix_ms(u64::MAX), u128::MAX),
    ];
    for tx in far {
        let refused = join(&world, &participant, tx, "yes far").await.unwrap_err();
        assert!(
            matches!(refused, JoinError::BadContext(BadContext::Ahead { transaction, .. }) if transaction == tx),
            "{refused}"
        );
        assert_eq!(reason(&refused.into()), Some(ErrorReason::Premature));
    }
    assert_eq!(participant.statistics().in_flight, 0);
    assert_eq!(participant.statistics().bad_contexts, far.len() as u64);
    // An id one day ahead is within the tolerated clock skew.
    let tx = at(world.clock.now().after(day));
    join(&world, &participant, tx, "yes near").await.unwrap();
    assert_eq!(vote(&peer, tx).await, Vote::Yes);
}

/// Whether a record names this transaction.
fn is_in_journal(world: &World, transaction: TransactionId) -> bool {
    let id = transaction.as_u128().to_be_bytes();
    let files = world.disk.list().unwrap();
    let mut contents = files.iter().filter_map(|file| world.disk.contents(file));
    contents.any(|bytes| bytes.windows(id.len()).any(|window| window == id))
}

#[tokio::test]
async fn a_message_with_a_future_id_leaves_no_state() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let day = Duration::from_secs(24 * 60 * 60);
    let tx = TransactionId::new(world.clock.now().after(3 * day), 7);
    // A promise under this id could never be decided, because the coordinators refuse inquiries about such an
    // id.
    let refused = peer.prepare(tx, "yes").await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::Premature), "{refused}");
    peer.abort(tx).await.unwrap();
    assert_eq!(participant.statistics().in_flight, 0);
    assert!(world.recorder.calls().is_empty());
    // An Abort for a current id leaves its tombstone.
    peer.abort(transaction(1)).await.unwrap();
    participant.shutdown().await;
    assert!(is_in_journal(&world, transaction(1)) && !is_in_journal(&world, tx));
    // The participant accepts the same id once a watermark ahead of its clock has shown that the clock is
    // behind.
    let (_participant, peer) = world.start().await;
    let mut wire = Peer::abort_request(transaction(0));
    wire.watermark = TransactionId::new(world.clock.now().after(day + day / 2), 0).to_string();
    peer.abort_wire(wire).await.unwrap();
    assert_eq!(peer.prepare(tx, "yes").await.unwrap().vote, Vote::Yes);
}

#[tokio::test]
async fn work_joined_in_a_runtime_that_has_ended_is_aborted_at_its_deadline() {
    let world = World::new();
    let (participant, _peer) = world.start().await;
    let (caller, context) = (
        participant.clone(),
        context(&world, transaction(1), Duration::from_secs(3600)),
    );
    in_plain_thread(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime
            .block_on(caller.join(&context, Bytes::from("yes")))
            .unwrap();
    })
    .await;
    assert_eq!(world.recorder.holds(), [transaction(1)]);
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    advance_until("the holds are released", || world.recorder.holds().is_empty()).await;
}

#[tokio::test]
async fn join_and_shutdown_need_no_runtime() {
    let world = World::new();
    let (participant, _peer) = world.start().await;
    let (caller, context) = (
        participant.clone(),
        context(&world, transaction(1), Duration::from_secs(60)),
    );
    in_plain_thread(move || {
        // The first poll starts the work.
        caller.join(&context, Bytes::from("yes")).now_or_never();
        caller.shutdown().now_or_never();
    })
    .await;
    assert!(matches!(participant.stopped().await, StopReason::Shutdown));
    assert_eq!(world.recorder.count(Call::Abort, transaction(1)), 1);
    assert_eq!(world.recorder.holds(), []);
}

#[tokio::test]
async fn a_shutdown_ends_although_its_runtime_is_dropped() {
    let world = World::new();
    let (participant, _peer) = world.start().await;
    let caller = participant.clone();
    in_plain_thread(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _entered = runtime.enter();
        caller.shutdown().now_or_never();
    })
    .await;
    let ended = participant.shutdown();
    tokio::time::timeout(Duration::from_secs(60), ended)
        .await
        .unwrap();
    assert!(matches!(participant.stopped().await, StopReason::Broken));
}

/// Runs a function in a thread that belongs to no runtime.
async fn in_plain_thread(function: impl FnOnce() + Send + 'static) {
    let joining = tokio::task::spawn_blocking(|| std::thread::spawn(function).join());
    joining.await.unwrap().unwrap();
}

#[test]
fn a_reentrant_join_from_the_resource_manager_does_not_deadlock() {
    let (done, ended) = std::sync::mpsc::channel();
    // On its own thread, which is leaked if it deadlocks.
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let world = World::new();
            let (participant, peer) = world.start().await;
            let (tx, reentrant) = (transaction(1), participant.clone());
            let context = context(&world, tx, Duration::from_secs(60));
            world.recorder.before_each_call(move |_| {
                let joined = reentrant.join(&context, Bytes::from("yes")).now_or_never();
                assert!(
                    joined.is_some_and(|joined| joined.is_err()),
                    "an operation joined a prepared branch"
                );
            });
            peer.yes(tx).await;
            peer.commit(tx).await.unwrap();
            assert_eq!(world.recorder.violations(), Vec::<String>::new());
            assert_eq!(world.recorder.applied(tx), 1);
        });
        done.send(()).unwrap();
    });
    ended.recv_timeout(Duration::from_secs(60)).unwrap();
}

#[tokio::test]
async fn an_oversized_redo_releases_the_holds_of_the_last_operation_too() {
    let world = World::new();
    let (participant, _peer) = world.start().await;
    join(&world, &participant, transaction(1), "yes").await.unwrap();
    let oversized = format!("yes {}", "x".repeat(world.options().redo_bytes)).leak();
    let error = join(&world, &participant, transaction(1), oversized)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("redo has"), "{error}");
    wait_until("the participant releases the branch", async || {
        participant.statistics().in_flight == 0
    })
    .await;
    assert_eq!(world.recorder.violations(), [] as [&str; 0]);
    assert_eq!(world.recorder.holds(), []);
}

#[tokio::test]
async fn a_shutdown_releases_joined_work_and_keeps_promises() {
    let world = World::new();
    let mut options = world.options();
    options.shutdown_patience = Duration::from_secs(1);
    let (participant, peer) = world.start_with(options).await;
    let (joined, promised) = (transaction(1), transaction(2));
    join(&world, &participant, joined, "yes").await.unwrap();
    peer.yes(promised).await;
    participant.shutdown().await;
    assert_eq!(world.recorder.holds(), [promised]);
}
