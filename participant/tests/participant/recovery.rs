//! Recovery after a restart, and the stored data with which a participant refuses to start.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use unanimo_core::table::Witness;
use unanimo_core::{ParticipantId, PromiseState, Record, Vote};
use unanimo_harness::{Log, wait_until};
use unanimo_journal::{Journal, Options, SimulatedDisk};
use unanimo_participant::{
    Bytes, Durable, Participant, Preparation, ResourceError, ResourceManager, StartError, TransactionId,
};
use unanimo_proto::storage::encode_participant_record;
use unanimo_proto::{ErrorReason, v1};
use unanimo_table::{MemoryTable, Table as _};

use crate::support::{Call, Peer, Recorder, World, reason, transaction};

#[tokio::test]
async fn a_restart_keeps_results_and_typed_refusals() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    // Longer than the text of a reason, which is cut.
    let long = "7".repeat(2000);
    let votes = [
        (transaction(1), "result 42".to_owned(), Vote::yes(42)),
        (transaction(2), format!("refuse {long}"), Vote::refuse([&long])),
    ];
    for (id, operation, vote) in &votes {
        assert_eq!(peer.prepare(*id, operation).await.unwrap().vote, *vote);
    }
    participant.shutdown().await;
    world.crash(0);

    let (_participant, peer) = world.start().await;
    for (id, _, vote) in votes {
        assert_eq!(peer.prepare(id, "result 43").await.unwrap().vote, vote);
    }
}

#[tokio::test]
async fn a_restart_keeps_promises_and_outcomes() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (in_doubt, committed, aborted, refused) =
        (transaction(1), transaction(2), transaction(3), transaction(4));
    let promise = peer.yes(in_doubt).await;
    peer.yes(committed).await;
    peer.commit(committed).await.unwrap();
    peer.yes(aborted).await;
    peer.abort(aborted).await.unwrap();
    peer.no(refused, "no funds").await;
    participant.shutdown().await;
    world.crash(0);

    let (participant, peer) = world.start().await;
    assert_eq!(world.recorder.holds(), [in_doubt]);
    assert_eq!(participant.statistics().recovered_in_doubt, 1);
    assert_eq!(participant.generation().starts(), promise.generation.starts() + 1);
    let again = peer.prepare_again(in_doubt).await.unwrap();
    assert_eq!(again.promise, Some(PromiseState::InDoubt));
    let again = again.witness.unwrap();
    assert_eq!(
        (again.position, again.generation),
        (promise.position, participant.generation())
    );
    peer.commit(in_doubt).await.unwrap();
    peer.commit(committed).await.unwrap();
    peer.abort(aborted).await.unwrap();
    assert_eq!(peer.no(aborted, "yes").await, "the transaction is aborted");
    assert_eq!(peer.no(refused, "yes").await, "funds");
    let late = peer.prepare_again(committed).await.unwrap();
    assert_eq!(
        (late.vote, late.promise),
        (Vote::Yes, Some(PromiseState::Committed))
    );
    // The participant has forgotten the position of the Prepared record, so it reports a position between
    // that record and its latest registration.
    let registered = world.coordinator.registrations().pop().unwrap().position;
    let position = late.witness.unwrap().position;
    assert!(position >= promise.position && position.0 <= registered);
    assert_eq!(world.recorder.count(Call::Commit, committed), 1);
    assert_eq!(world.recorder.applied(in_doubt), 1);
    assert!(
        world.recorder.violations().is_empty(),
        "{:?}",
        world.recorder.violations()
    );
}

/// A resource manager that keeps its promises itself, and does not implement `prepared`.
struct NonListingManager(Recorder);

impl ResourceManager for NonListingManager {
    async fn prepare(&self, tx: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        self.0.prepare(tx, operation).await
    }

    async fn commit(&self, tx: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.0.commit(tx, redo).await
    }

    async fn abort(&self, tx: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.0.abort(tx, redo).await
    }

    async fn restore(&self, tx: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.0.restore(tx, redo).await
    }
}

#[tokio::test]
async fn a_resource_manager_that_keeps_promises_without_listing_them_is_warned_once() {
    let log = Log::of_thread();
    for (lists, warnings) in [(true, 0), (false, 1)] {
        let world = World::new();
        let (options, parts, recorder) = (world.options(), world.parts(), world.recorder.clone());
        let started = match lists {
            true => Participant::start_with(options, parts, recorder).await,
            false => Participant::start_with(options, parts, NonListingManager(recorder)).await,
        };
        let participant = started.unwrap();
        wait_until("registered", async || participant.statistics().registered).await;
        let peer = Peer::new(&participant);
        // A Yes with a non-empty redo causes no warning, because the journal keeps that promise.
        peer.yes(transaction(1)).await;
        assert_eq!(log.count(&["ResourceManager::prepared"]), 0);
        for tx in [transaction(2), transaction(3)] {
            peer.prepare(tx, "kept").await.unwrap();
        }
        assert_eq!(log.count(&["ResourceManager::prepared"]), warnings);
    }
}

#[tokio::test]
async fn holds_are_restored_in_the_order_of_the_promises() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let order = [transaction(3), transaction(1), transaction(2)];
    for tx in order {
        peer.yes(tx).await;
    }
    participant.shutdown().await;
    world.crash(0);
    world.start().await;
    // Skips the calls of `prepare` and `vote`.
    let restored: Vec<_> = world.recorder.calls().into_iter().skip(6).collect();
    assert_eq!(restored, order.map(|tx| (Call::Restore, tx)));
}

/// A participant with a promise of an earlier generation, whose resource manager cannot restore holds yet.
async fn open_with_a_promise(world: &World) -> Participant {
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    participant.shutdown().await;
    world.crash(0);

    world.recorder.hold(Call::Restore);
    Participant::open_with(world.options(), world.parts(), world.recorder.clone())
        .await
        .unwrap()
}

#[tokio::test]
async fn nothing_is_answered_before_the_holds_are_restored() {
    let world = World::new();
    let participant = open_with_a_promise(&world).await;
    let peer = Peer::new(&participant);
    let recovering = tokio::spawn({
        let participant = participant.clone();
        async move { participant.recover().await }
    });
    wait_until("restoring", async || {
        world.recorder.count(Call::Restore, transaction(1)) == 1
    })
    .await;
    for status in [
        peer.prepare(transaction(2), "yes").await.unwrap_err(),
        peer.commit(transaction(1)).await.unwrap_err(),
        peer.abort(transaction(2)).await.unwrap_err(),
    ] {
        assert_eq!(reason(&status), Some(ErrorReason::Recovering));
        assert_eq!(status.code(), tonic::Code::Unavailable);
    }
    world.recorder.release(Call::Restore);
    recovering.await.unwrap().unwrap();
    // A second call of `recover` does nothing.
    wait_until("registered", async || participant.statistics().registered).await;
    peer.yes(transaction(2)).await;
    let listings = world.recorder.listings();
    participant.recover().await.unwrap();
    assert_eq!(world.recorder.listings(), listings);
    assert_eq!(world.recorder.holds(), [transaction(1), transaction(2)]);
    peer.commit(transaction(1)).await.unwrap();
}

#[tokio::test]
async fn a_recovery_continues_when_its_caller_is_cancelled() {
    let world = World::new();
    let participant = open_with_a_promise(&world).await;
    assert!(participant.recover().now_or_never().is_none());
    let mut again = Box::pin(participant.recover());
    let too_early = futures::poll!(&mut again);
    assert!(
        too_early.is_pending(),
        "recovery ended before the holds were restored: {too_early:?}"
    );
    wait_until("restoring", async || {
        world.recorder.count(Call::Restore, transaction(1)) == 1
    })
    .await;
    world.recorder.release(Call::Restore);
    again.await.unwrap();
    assert_eq!(world.recorder.holds(), [transaction(1)]);
    wait_until("registered", async || participant.statistics().registered).await;
    Peer::new(&participant).commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.count(Call::Restore, transaction(1)), 1);
}

#[tokio::test]
async fn restore_is_retried_until_it_succeeds() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    participant.shutdown().await;
    world.crash(0);
    world.recorder.fail_unavailable(Call::Restore, 2);
    let (participant, _) = world.start().await;
    assert_eq!(world.recorder.count(Call::Restore, transaction(1)), 3);
    assert_eq!(participant.statistics().resource_manager_errors, 2);
    assert_eq!(world.recorder.holds(), [transaction(1)]);
}

#[tokio::test]
async fn a_lost_branch_table_is_rebuilt_from_the_journal() {
    let mut world = World::new();
    let (participant, peer) = world.start().await;
    // Writes more records than replay handles in one batch, so that the records of the first branch fall into
    // two batches.
    peer.yes(transaction(1)).await;
    peer.yes(transaction(2)).await;
    for n in 3..1300 {
        peer.no(transaction(n), "no funds").await;
    }
    peer.commit(transaction(1)).await.unwrap();
    participant.shutdown().await;
    world.crash(0);
    world.table = MemoryTable::new();

    let (_participant, peer) = world.start().await;
    assert_eq!(world.recorder.holds(), [transaction(2)]);
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(peer.no(transaction(3), "yes").await, "funds");
    assert_eq!(peer.no(transaction(1299), "yes").await, "funds");
    assert_eq!(world.recorder.applied(transaction(1)), 1);
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 1);
}

#[tokio::test]
async fn finished_branches_move_from_memory_to_the_table() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    for n in 1..=40 {
        peer.yes(transaction(n)).await;
        peer.commit(transaction(n)).await.unwrap();
    }
    // The table has one entry for each branch, and one for the journal position that it covers.
    let table = world.table.clone();
    wait_until("all remembered", async || {
        table.scan(&[], None, 100).unwrap().len() == 41
    })
    .await;
    for n in 1..=40 {
        peer.commit(transaction(n)).await.unwrap();
        assert_eq!(world.recorder.count(Call::Commit, transaction(n)), 1);
    }
    assert_eq!(participant.statistics().violations, 0);
}

#[tokio::test]
async fn a_full_batch_of_tombstones_forces_a_sync() {
    let world = World::new();
    let (_participant, peer) = world.start().await;
    for n in 1..=256 {
        peer.abort(transaction(n)).await.unwrap();
    }
    let table = world.table.clone();
    wait_until("remembered", async || {
        table.scan(&[], None, 1000).unwrap().len() == 257
    })
    .await;
}

#[tokio::test]
async fn prepared_transactions_without_a_promise_are_aborted() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let (promised, aborted, stray) = (transaction(1), transaction(2), transaction(3));
    peer.yes(promised).await;
    peer.abort(aborted).await.unwrap();
    participant.shutdown().await;
    world.crash(0);
    for tx in [promised, aborted, stray] {
        world.recorder.list_as_prepared(tx);
    }
    world.start().await;
    assert_eq!(world.recorder.count(Call::Abort, promised), 0);
    assert_eq!(world.recorder.count(Call::Abort, aborted), 1);
    assert_eq!(world.recorder.count(Call::Abort, stray), 1);
}

#[tokio::test]
async fn a_resource_manager_that_is_older_than_the_journal_is_refused() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    peer.commit(transaction(1)).await.unwrap();
    participant.shutdown().await;
    world.crash(0);
    world.recorder.list_as_prepared(transaction(1));
    let error = world.try_start(world.options()).await.err().unwrap();
    assert!(
        matches!(error, StartError::ResourceManagerBehind { .. }),
        "{error}"
    );
}

#[tokio::test]
async fn the_data_of_another_participant_or_cluster_is_refused_with_both_names() {
    let world = World::new();
    let (participant, _) = world.start().await;
    participant.shutdown().await;
    world.crash(0);
    let mut options = world.options();
    options.name = "till".parse().unwrap();
    let error = world.try_start(options).await.err().unwrap().to_string();
    assert!(error.contains("stock") && error.contains("till"), "{error}");
    world.crash(0);
    let mut options = world.options();
    options.cluster = "elsewhere".parse().unwrap();
    let error = world.try_start(options).await.err().unwrap().to_string();
    assert!(error.contains("test") && error.contains("elsewhere"), "{error}");
    world.crash(0);
    // The refused starts have written nothing, so this start is the second generation.
    let (participant, _) = world.start().await;
    assert_eq!(participant.generation().starts(), 2);
}

#[tokio::test]
async fn a_journal_that_ends_before_its_table_is_refused() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let old = world.disk.fork();
    for n in 1..10 {
        peer.yes(transaction(n)).await;
        peer.commit(transaction(n)).await.unwrap();
    }
    participant.shutdown().await;
    world.crash(0);
    let mut restored = world.clone();
    restored.disk = old;
    restored.disk.power_on();
    let error = restored.try_start(restored.options()).await.err().unwrap();
    assert!(matches!(error, StartError::JournalBehind { .. }), "{error}");
}

/// Writes a journal that no correct participant writes.
fn journal_of(records: &[Record]) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let mut options = Options::new("participant journal");
    options.segment_bytes = 64 * 1024;
    options.max_record_bytes = 8 * 1024;
    let (journal, mut writer) = Journal::open(Arc::new(disk.clone()), options, &mut |_, _| Ok(())).unwrap();
    let name: ParticipantId = "stock".parse().unwrap();
    let written = Arc::new(AtomicBool::new(false));
    for record in records {
        let written = Arc::clone(&written);
        journal
            .append(encode_participant_record(&name, record), move |result| {
                result.unwrap();
                written.store(true, Ordering::SeqCst);
            })
            .unwrap();
    }
    journal.close();
    while writer.step() != unanimo_journal::Step::Closed {}
    assert!(written.load(Ordering::SeqCst));
    disk.crash_losing_everything();
    disk
}

#[tokio::test]
async fn records_that_contradict_each_other_are_refused() {
    use unanimo_core::Generation;
    let tx = transaction(1);
    let started = |generation| Record::Started {
        cluster: "test".parse().unwrap(),
        generation: Generation(generation),
    };
    let aborted = Record::Aborted {
        transaction: tx,
        reason: "no".into(),
    };
    let committed = Record::Committed {
        transaction: tx,
        request_hash: unanimo_core::RequestHash::from_bytes([7; 32]),
    };
    let mut far_apart = vec![started(1), committed.clone()];
    // Puts the contradicting records so far apart that replay reads them in different batches.
    far_apart.extend((2..1500).map(|n| Record::Aborted {
        transaction: transaction(n),
        reason: String::new().into(),
    }));
    far_apart.push(aborted.clone());
    for records in [vec![started(1), aborted, committed], far_apart] {
        let mut world = World::new();
        world.disk = journal_of(&records);
        let error = world.try_start(world.options()).await.err().unwrap();
        assert!(matches!(error, StartError::Contradiction(_)), "{error}");
    }
    let mut world = World::new();
    world.disk = journal_of(&[started(2), started(2)]);
    let error = world.try_start(world.options()).await.err().unwrap();
    assert!(matches!(error, StartError::StartsOutOfOrder { .. }), "{error}");
}

#[tokio::test]
async fn a_record_that_cannot_be_read_is_refused() {
    let mut world = World::new();
    let disk = SimulatedDisk::new();
    let mut options = Options::new("participant journal");
    options.segment_bytes = 64 * 1024;
    options.max_record_bytes = 8 * 1024;
    let (journal, mut writer) = Journal::open(Arc::new(disk.clone()), options, &mut |_, _| Ok(())).unwrap();
    journal.append("not a record", |result| result.unwrap()).unwrap();
    journal.close();
    while writer.step() != unanimo_journal::Step::Closed {}
    disk.power_on();
    world.disk = disk;
    let error = world.try_start(world.options()).await.err().unwrap();
    assert!(matches!(error, StartError::Unreadable { .. }), "{error}");
}

#[tokio::test]
async fn an_acknowledgement_carries_the_journal_position_and_every_later_generation_reaches_it() {
    let world = World::new();
    let commit = Peer::commit_request(transaction(1));
    let mut reached = Witness::default();
    for start in 0..4 {
        let (participant, peer) = world.start().await;
        let registered = world.coordinator.registrations().pop().unwrap();
        assert!(
            registered.position >= reached.position.0,
            "start {start} looks like an old copy"
        );
        if start == 0 {
            let promised = peer.yes(transaction(1)).await;
            reached = peer.commit_for_witness(commit.clone()).await.unwrap();
            assert!(
                reached.position > promised.position,
                "the position must include the Committed record"
            );
        } else {
            // The acknowledgement was lost. The retried Commit writes no record, so the confirmation of this
            // start must write one.
            let again = until_acknowledged(&peer, &commit).await;
            assert!(again.position > reached.position && again.generation > reached.generation);
            reached = again;
        }
        assert_eq!(reached.generation, participant.generation());
        world.disk.power_off_at_operation(world.disk.operations());
        participant.shutdown().await;
        world.crash(0);
    }
}

#[tokio::test]
async fn a_commit_is_acknowledged_only_after_the_cluster_has_confirmed_the_start() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    participant.shutdown().await;
    world.crash(0);
    world.coordinator.refuse_registration(Some(ErrorReason::NoLeader));
    let participant = world.try_start(world.options()).await.unwrap();
    let peer = Peer::new(&participant);
    let refused = peer.commit(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::Recovering), "{refused}");
    assert_eq!(world.recorder.applied(transaction(1)), 1, "not committed");
    world.coordinator.refuse_registration(None);
    until_acknowledged(&peer, &Peer::commit_request(transaction(1))).await;
}

/// Retries the Commit until the participant acknowledges it, as a coordinator does.
async fn until_acknowledged(peer: &Peer, commit: &v1::CommitRequest) -> Witness {
    let acknowledged = async {
        loop {
            match peer.commit_for_witness(commit.clone()).await {
                Ok(reached) => return reached,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let acknowledged = tokio::time::timeout(Duration::from_secs(60), acknowledged).await;
    acknowledged.expect("never acknowledged")
}
