//! Branches that the resource manager cannot finish, and their effect on other branches.

use std::time::Duration;

use unanimo_harness::{Log, wait_until};
use unanimo_participant::{
    Participant, ParticipantOptions, SettleError, Settlement, StartError, StopReason, StuckCall,
    TransactionId,
};
use unanimo_proto::ErrorReason;
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_table::MemoryTable;

use crate::support::{Call, Failure, Peer, World, reason, transaction};

/// Asserts that the participant refuses the Commit but remembers the decision, lists the branch as set aside,
/// and serves other branches.
async fn assert_set_aside(participant: &Participant, peer: &Peer, call: StuckCall) {
    let status = peer.commit(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
    let stuck = participant.stuck_branches();
    assert_eq!(stuck.len(), 1, "{stuck:?}");
    assert_eq!((stuck[0].transaction, stuck[0].call), (transaction(1), call));
    assert!(
        stuck[0].set_aside && stuck[0].error.contains("db error: "),
        "{stuck:?}"
    );
    commit_other_branches(peer).await;
}

/// Prepares two transactions. In a later generation the commit of the first fails. That stops the
/// participant, because the resource manager still lists the promise, so the fault may lie with its storage.
/// The second transaction stays prepared.
async fn stop_at_failing_commit(world: &World) {
    let (participant, peer) = world.start().await;
    peer.prepare(transaction(1), "kept").await.unwrap();
    peer.yes(transaction(2)).await;
    participant.shutdown().await;
    world.crash(0);

    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::Broken);
    let (participant, peer) = world.start().await;
    peer.commit(transaction(1)).await.unwrap_err();
    let stopped = participant.stopped().await;
    assert!(
        matches!(stopped, StopReason::ResourceManagerFailed { .. }),
        "{stopped}"
    );
    participant.shutdown().await;
    world.crash(0);
}

async fn commit_other_branches(peer: &Peer) {
    // A branch that was prepared before, and a new one.
    peer.commit(transaction(2)).await.unwrap();
    peer.yes(transaction(3)).await;
    peer.commit(transaction(3)).await.unwrap();
}

#[tokio::test]
async fn a_lost_promise_is_set_aside_until_an_operator_releases_it() {
    let world = World::new();
    let log = Log::of_thread();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    peer.yes(transaction(2)).await;
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::PromiseLost);
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    assert_eq!(log.count(&["a branch is set aside"]), 1);
    participant.shutdown().await;
    world.crash(0);

    let (participant, peer) = world.start().await;
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    assert!(
        participant.retry_branch(transaction(2)).is_err(),
        "an ended branch was retried"
    );
    world.recorder.stop_failing(transaction(1));
    participant.retry_branch(transaction(1)).unwrap();
    wait_until("no branch is stuck", async || {
        participant.stuck_branches().is_empty()
    })
    .await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(1)), 1);
}

#[tokio::test]
async fn a_manually_settled_commit_is_acknowledged() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    peer.yes(transaction(2)).await;
    assert!(
        participant.settle_branch(transaction(1)).await.is_err(),
        "settling a branch in doubt must fail"
    );
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::PromiseLost);
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    participant.settle_branch(transaction(1)).await.unwrap();
    peer.commit(transaction(1)).await.unwrap();
    assert!(participant.stuck_branches().is_empty());
    participant.shutdown().await;
    world.crash(0);

    let (_participant, peer) = world.start().await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 1);
}

#[tokio::test]
async fn a_coordinator_forwards_a_manual_settlement() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    for tx in [transaction(1), transaction(2), transaction(4)] {
        peer.yes(tx).await;
    }
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::PromiseLost);
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    let tried = world.recorder.count(Call::Commit, transaction(1));
    peer.commit_settled(transaction(1)).await.unwrap();
    assert!(participant.stuck_branches().is_empty());
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), tried);
    // A branch that is not set aside is still committed by the resource manager.
    peer.commit_settled(transaction(4)).await.unwrap();
    assert_eq!(world.recorder.applied(transaction(4)), 1);
}

#[tokio::test]
async fn a_settlement_is_refused_while_the_decision_is_retried() {
    let (world, tx) = (World::new(), transaction(1));
    let (_participant, peer) = world.start().await;
    peer.yes(tx).await;
    world.recorder.fail_always(Call::Commit, tx, Failure::Unavailable);
    let settling = async {
        wait_until("retried", async || world.recorder.count(Call::Commit, tx) > 1).await;
        let refused = peer.commit_settled(tx).await.unwrap_err();
        assert_eq!(reason(&refused), Some(ErrorReason::BadState), "{refused}");
        assert!(refused.message().contains("retries its decision"), "{refused}");
        world.recorder.stop_failing(tx);
    };
    // The first delivery may time out on a busy machine.
    let _ = tokio::join!(peer.commit(tx), settling);
    peer.commit(tx).await.unwrap();
    assert_eq!(world.recorder.applied(tx), 1);
}

#[tokio::test]
async fn branch_status_shows_state_and_lock_holders() {
    let world = World::new();
    let (_participant, peer) = world.start().await;
    assert_eq!(peer.branch(transaction(1)).await.state(), State::Unknown);
    peer.yes(transaction(1)).await;
    assert_eq!(peer.branch(transaction(1)).await.state(), State::Promised);

    world.recorder.hold(Call::Prepare);
    let polling = async {
        let branch = loop {
            let branch = peer.branch(transaction(2)).await;
            if branch.state() == State::Executing {
                break branch;
            }
            tokio::task::yield_now().await;
        };
        world.recorder.release(Call::Prepare);
        branch
    };
    let (_, branch) = tokio::join!(peer.yes(transaction(2)), polling);
    let first = Holder::Transaction(transaction(1).to_string());
    let holders = branch.lock_holders.into_iter().map(|holder| holder.holder);
    assert_eq!(holders.collect::<Vec<_>>(), [Some(first)]);

    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::PromiseLost);
    peer.commit(transaction(1)).await.unwrap_err();
    let branch = peer.branch(transaction(1)).await;
    assert_eq!(branch.state(), State::SetAside);
    assert!(branch.last_error.contains("rolled back by hand"), "{branch:?}");
}

#[tokio::test]
async fn a_settled_branch_is_durable_and_a_stopped_participant_settles_none() {
    for call in [Call::Commit, Call::Abort] {
        let world = World::new();
        let (participant, peer) = world.start().await;
        for tx in [transaction(1), transaction(2)] {
            peer.yes(tx).await;
            world.recorder.fail_always(call, tx, Failure::PromiseLost);
            let decided = match call {
                Call::Commit => peer.commit(tx).await,
                _ => peer.abort(tx).await,
            };
            assert_eq!(reason(&decided.unwrap_err()), Some(ErrorReason::BadState));
        }
        participant.settle_branch(transaction(1)).await.unwrap();
        let mut copy = world.clone();
        copy.disk = world.disk.fork();
        copy.table = MemoryTable::new();

        participant.shutdown().await;
        let settled = participant.settle_branch(transaction(2)).await;
        assert!(matches!(settled, Err(SettleError::Stopped(_))), "{settled:?}");

        // The copy simulates a power failure right after the first branch was settled.
        copy.crash(0);
        let (participant, _) = copy.start().await;
        assert_eq!(participant.statistics().recovered_in_doubt, 1, "{call:?}");
        assert_eq!(copy.recorder.holds(), [transaction(2)], "{call:?}");
    }
}

#[tokio::test]
async fn settling_ends_a_promise_that_the_resource_manager_still_lists() {
    for (call, settlement) in [
        (Call::Commit, Settlement::Commit),
        (Call::Abort, Settlement::Abort),
    ] {
        let (world, tx) = (World::new(), transaction(1));
        let (participant, peer) = world.start().await;
        peer.prepare(tx, "kept").await.unwrap();
        world.recorder.fail_always(call, tx, Failure::PromiseLost);
        let decided = match settlement {
            Settlement::Commit => peer.commit(tx).await,
            Settlement::Abort => peer.abort(tx).await,
        };
        assert_eq!(reason(&decided.unwrap_err()), Some(ErrorReason::BadState));
        participant.settle_branch(tx).await.unwrap();
        assert_eq!(world.recorder.settled(), [(tx, settlement)]);
        participant.shutdown().await;
        world.crash(0);

        // If the transaction were still listed, the start would fail after a Commit, and call `abort` again
        // after an Abort.
        let (_participant, peer) = world.start().await;
        peer.yes(transaction(2)).await;
        assert_eq!(world.recorder.count(call, tx), 1, "{call:?}");
    }
}

/// The participant continues even though the resource manager reports a storage failure instead of a lost
/// promise.
#[tokio::test]
async fn a_prepared_transaction_that_was_rolled_back_by_hand_does_not_stop_the_participant() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.prepare(transaction(1), "kept").await.unwrap();
    peer.yes(transaction(2)).await;
    participant.shutdown().await;
    world.crash(0);

    world.recorder.roll_back(transaction(1));
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::Broken);
    let (participant, peer) = world.start().await;
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
}

#[tokio::test]
async fn a_failing_branch_stops_one_generation_at_most_and_is_retried_at_shutdown() {
    let world = World::new();
    stop_at_failing_commit(&world).await;

    let (participant, peer) = world.start().await;
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 1);
    world.recorder.stop_failing(transaction(1));
    participant.shutdown().await;
    assert_eq!(world.recorder.applied(transaction(1)), 1);
    world.crash(0);

    let (participant, peer) = world.start().await;
    peer.commit(transaction(1)).await.unwrap();
    assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 2);
    assert!(participant.stuck_branches().is_empty());
}

#[tokio::test]
async fn holds_that_cannot_be_restored_do_not_block_a_start() {
    for failure in [Failure::Broken, Failure::Panic, Failure::PromiseLost] {
        let world = World::new();
        let (participant, peer) = world.start().await;
        peer.yes(transaction(1)).await;
        peer.yes(transaction(2)).await;
        participant.shutdown().await;
        world.crash(0);

        world.recorder.fail_always(Call::Restore, transaction(1), failure);
        if !matches!(failure, Failure::PromiseLost) {
            assert_start_fails(&world).await;
            world.crash(0);
        }
        let (participant, peer) = world.start_with(short_backoff(&world)).await;
        let stuck = participant.stuck_branches();
        assert_eq!(stuck.len(), 1, "{failure:?}: {stuck:?}");
        assert_eq!(
            (stuck[0].transaction, stuck[0].call),
            (transaction(1), StuckCall::Restore)
        );
        let status = peer.commit(transaction(1)).await.unwrap_err();
        assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
        commit_other_branches(&peer).await;
        assert_eq!(world.recorder.count(Call::Commit, transaction(1)), 0);
        world.recorder.stop_failing(transaction(1));
        participant.retry_branch(transaction(1)).unwrap();
        wait_until("no branch is stuck", async || {
            participant.stuck_branches().is_empty()
        })
        .await;
        peer.commit(transaction(1)).await.unwrap();
        assert!(
            world.recorder.violations().is_empty(),
            "{:?}",
            world.recorder.violations()
        );
    }
}

/// It is unknown whether the storage is down or the promises are damaged, so no operation may take held
/// resources.
#[tokio::test]
async fn while_no_promise_can_be_restored_operations_are_refused() {
    for promises in [1, 3] {
        for is_settled in [false, true] {
            let world = World::new();
            let (participant, peer) = world.start().await;
            let promised: Vec<_> = (1..=promises).map(transaction).collect();
            for tx in &promised {
                peer.yes(*tx).await;
                world.recorder.fail_always(Call::Restore, *tx, Failure::Broken);
            }
            participant.shutdown().await;
            world.crash(0);
            assert_start_fails(&world).await;
            world.crash(0);

            let (participant, peer) = world.start_with(short_backoff(&world)).await;
            assert_eq!(participant.stuck_branches().len(), promised.len());
            let refused = peer.prepare(transaction(9), "yes").await.unwrap_err();
            assert_eq!(reason(&refused), Some(ErrorReason::Recovering), "{refused}");
            for tx in &promised {
                let status = peer.commit(*tx).await.unwrap_err();
                assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
                match is_settled {
                    true => participant.settle_branch(*tx).await.unwrap(),
                    false => world.recorder.stop_failing(*tx),
                }
            }
            for tx in &promised {
                until_acknowledged(&peer, *tx).await;
                assert_eq!(world.recorder.applied(*tx), u32::from(!is_settled));
            }
            while let Err(refused) = peer.prepare(transaction(9), "yes").await {
                assert_eq!(reason(&refused), Some(ErrorReason::Recovering), "{refused}");
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            assert!(participant.stuck_branches().is_empty());
            assert_eq!(world.recorder.holds(), [transaction(9)]);
            assert!(
                world.recorder.violations().is_empty(),
                "{:?}",
                world.recorder.violations()
            );
        }
    }
}

/// An aborted branch needs no holds.
#[tokio::test]
async fn an_aborted_promise_blocks_no_operation() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    world
        .recorder
        .fail_always(Call::Restore, transaction(1), Failure::Broken);
    participant.shutdown().await;
    world.crash(0);
    assert_start_fails(&world).await;
    world.crash(0);

    let (participant, peer) = world.start_with(short_backoff(&world)).await;
    let status = peer.abort(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
    while let Err(refused) = peer.prepare(transaction(9), "yes").await {
        assert_eq!(reason(&refused), Some(ErrorReason::Recovering), "{refused}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(participant.stuck_branches().len(), 1);
}

async fn until_acknowledged(peer: &Peer, transaction: TransactionId) {
    while let Err(status) = peer.commit(transaction).await {
        assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// While a hold is missing, another transaction could take the resources.
#[tokio::test]
async fn a_storage_that_recovers_during_a_start_restores_all_holds() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    let promised = [transaction(1), transaction(2)];
    for tx in promised {
        peer.yes(tx).await;
    }
    participant.shutdown().await;
    world.crash(0);
    world.recorder.fail_broken(Call::Restore);
    assert_start_fails(&world).await;
    world.crash(0);

    // The first call fails again, the second succeeds.
    world.recorder.fail_broken(Call::Restore);
    let participant = world.try_start(world.options()).await.unwrap();
    assert_eq!(world.recorder.holds(), promised);
    assert!(participant.stuck_branches().is_empty());
    assert!(
        world.recorder.violations().is_empty(),
        "{:?}",
        world.recorder.violations()
    );
}

/// Options with a short backoff for calls of the resource manager.
fn short_backoff(world: &World) -> ParticipantOptions {
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(10);
    options
}

async fn assert_start_fails(world: &World) {
    let error = world.try_start(short_backoff(world)).await.err().unwrap();
    let is_expected = matches!(
        error,
        StartError::Stopped(StopReason::ResourceManagerFailed { .. })
    );
    assert!(is_expected, "{error}");
}

/// While a hold is missing, another transaction could take the resources.
#[tokio::test]
async fn a_failed_restore_is_retried_before_any_traffic() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    participant.shutdown().await;
    // A resolved failure does not count against the branch.
    for _ in 0..2 {
        world.crash(0);
        world.recorder.fail_broken(Call::Restore);
        assert_start_fails(&world).await;
        world.crash(0);
        let (participant, _) = world.start().await;
        assert_eq!(world.recorder.holds(), [transaction(1)]);
        participant.shutdown().await;
    }
    world.crash(0);
    world.recorder.fail_panicking(Call::Restore, 8);
    let (participant, peer) = world.start_with(short_backoff(&world)).await;
    assert_eq!(world.recorder.holds(), [transaction(1)]);
    assert!(participant.stuck_branches().is_empty());
    peer.commit(transaction(1)).await.unwrap();
    assert!(
        world.recorder.violations().is_empty(),
        "{:?}",
        world.recorder.violations()
    );
}

/// `restore` has to precede `abort`, because a resource manager may identify the holds to release by the redo
/// alone.
#[tokio::test]
async fn a_branch_without_its_holds_is_aborted_when_they_are_restored() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    participant.shutdown().await;
    world.crash(0);

    world
        .recorder
        .fail_always(Call::Restore, transaction(1), Failure::PromiseLost);
    let log = Log::of_thread();
    let (participant, peer) = world.start().await;
    assert_eq!(log.count(&["a branch is set aside"]), 1);
    assert!(
        participant.retry_branch(transaction(1)).is_err(),
        "retrying a branch in doubt must fail"
    );
    assert_eq!(
        log.count(&["then run `unanimo settle`"]),
        0,
        "the log advises `unanimo settle` for a branch in doubt"
    );
    let status = peer.abort(transaction(1)).await.unwrap_err();
    assert_eq!(reason(&status), Some(ErrorReason::BadState), "{status}");
    assert_eq!(world.recorder.count(Call::Abort, transaction(1)), 0);
    world.recorder.stop_failing(transaction(1));
    participant.retry_branch(transaction(1)).unwrap();
    wait_until("no branch is stuck", async || {
        participant.stuck_branches().is_empty()
    })
    .await;
    peer.abort(transaction(1)).await.unwrap();
    let calls = world.recorder.calls();
    let last = [Call::Restore, Call::Abort].map(|call| (call, transaction(1)));
    assert!(calls.ends_with(&last), "{calls:?}");
    assert!(
        world.recorder.violations().is_empty(),
        "{:?}",
        world.recorder.violations()
    );
}

#[tokio::test]
async fn a_branch_that_failed_before_is_not_committed_without_its_holds() {
    for is_retried in [true, false] {
        let world = World::new();
        stop_at_failing_commit(&world).await;

        world
            .recorder
            .fail_always(Call::Restore, transaction(1), Failure::PromiseLost);
        let (participant, peer) = world.start().await;
        assert_set_aside(&participant, &peer, StuckCall::Commit).await;
        world.recorder.stop_failing(transaction(1));
        if is_retried {
            participant.retry_branch(transaction(1)).unwrap();
            wait_until("no branch is stuck", async || {
                participant.stuck_branches().is_empty()
            })
            .await;
        }
        participant.shutdown().await;
        assert_eq!(world.recorder.applied(transaction(1)), 1);
        assert!(
            world.recorder.violations().is_empty(),
            "{:?}",
            world.recorder.violations()
        );
    }
}

#[tokio::test]
async fn an_unpromised_transaction_that_cannot_be_aborted_does_not_block_new_promises() {
    let world = World::new();
    world.recorder.list_as_prepared(transaction(1));
    world
        .recorder
        .fail_always(Call::Abort, transaction(1), Failure::Unavailable);
    let (_participant, peer) = world.start().await;
    peer.yes(transaction(2)).await;
    peer.commit(transaction(2)).await.unwrap();
    // No new operation runs under this id while the unaborted transaction may still have holds.
    peer.no(transaction(1), "yes").await;
    assert_eq!(world.recorder.count(Call::Prepare, transaction(1)), 0);
}

#[tokio::test]
async fn an_operator_releases_an_unpromised_transaction_before_any_promise_has_ended() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    world
        .recorder
        .fail_always(Call::Abort, transaction(1), Failure::PromiseLost);
    let voting = tokio::spawn({
        let peer = peer.clone();
        async move { peer.no(transaction(1), "unavailable").await }
    });
    wait_until("set aside", async || !participant.stuck_branches().is_empty()).await;
    participant.settle_branch(transaction(1)).await.unwrap();
    let reason = voting.await.unwrap();
    assert!(reason.contains("no connection"), "{reason}");
    peer.abort(transaction(1)).await.unwrap();
    assert_eq!(participant.statistics().in_flight, 0);
}

#[tokio::test]
async fn a_stuck_branch_keeps_only_the_start_of_a_huge_error() {
    let world = World::new();
    let (participant, peer) = world.start().await;
    peer.yes(transaction(1)).await;
    peer.yes(transaction(2)).await;
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::HugeError);
    assert_set_aside(&participant, &peer, StuckCall::Commit).await;
    assert_eq!(participant.stuck_branches()[0].error.len(), 8 * 1024 + "…".len());
}
