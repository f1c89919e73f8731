//! The server answers a cancelled wait for its synchronous standby with a warning and a success. The call
//! must not report a result that a failover would undo. The same applies to its retry, which finds the work
//! already done.

use tokio::select;
use unanimo_core::RequestHash;
use unanimo_harness::{AbsentStandby, PostgresServer, fresh_folder};
use unanimo_participant::shared_journal::Lookup;
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager, Settlement};

use crate::suite::holds::{HOUR, id, try_hold};
use crate::support::{Script, World, commit, plan, take_lamp, take_seat, transaction, yes};

async fn start() -> (PostgresServer, World) {
    // The library has to override the second setting, which hides the warning.
    let settings = [
        ("max_prepared_transactions", "400"),
        ("client_min_messages", "error"),
    ];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "cancelled_waits").await;
    (server, world)
}

/// Requests a vote. Returns the redo if it is Yes.
pub(crate) async fn try_vote(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Option<Bytes> {
    let Ok(Preparation::Yes { redo }) = manager.prepare(transaction(number), operation).await else {
        return None;
    };
    match manager.vote(transaction(number), redo).await {
        Ok(Preparation::Yes { redo }) => Some(redo),
        _ => None,
    }
}

async fn assert_unconfirmed<T>(
    world: &World,
    standby: &AbsentStandby,
    name: &str,
    call: impl AsyncFn() -> Result<T, ResourceError>,
) {
    for attempt in 1..=2 {
        let error = standby.cancel_waits(call()).await.err();
        assert!(
            matches!(error, Some(ResourceError::Unavailable { .. })),
            "{name} {attempt}: {error:?}"
        );
        // The server sends its warning while the prepared transaction is still busy, which would fail a retry
        // for another reason.
        let has_ended = "select not exists (select from pg_stat_activity where state = 'active' and query ~ '^(commit|rollback) prepared')";
        world.wait_until(has_ended).await;
    }
}

#[tokio::test]
async fn a_cancelled_wait_for_the_standby_confirms_no_step_of_a_prepared_transaction() {
    let (_server, world) = start().await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    yes(&postgres, 2, take_seat(2)).await;
    let commit_first = async || postgres.commit(transaction(1), redo.clone()).await;
    let abort_second = async || postgres.abort(transaction(2), None).await;
    let abort_third = async || postgres.abort(transaction(3), None).await;

    let standby = AbsentStandby::require(&world.url).await;
    assert_eq!(
        standby.cancel_waits(try_vote(&postgres, 3, take_seat(3))).await,
        None
    );
    assert_unconfirmed(&world, &standby, "commit", commit_first).await;
    assert_unconfirmed(&world, &standby, "abort", abort_second).await;
    assert_unconfirmed(&world, &standby, "abort before the vote", abort_third).await;

    standby.remove().await;
    commit_first().await.unwrap();
    abort_second().await.unwrap();
    abort_third().await.unwrap();
    assert_eq!((world.taken().await, world.count_prepared().await), (vec![1], 0));
}

#[tokio::test]
async fn a_cancelled_wait_for_the_standby_confirms_no_step_of_a_reservation() {
    let (_server, world) = start().await;
    let manager = world.reserving().await;
    let (holds, hold) = (manager.holds().await.unwrap(), id("basket"));
    assert!(try_hold(&holds, &hold, "lamp", HOUR).await);
    let redo = yes(&manager, 1, take_lamp()).await;
    for number in [2, 3] {
        yes(&manager, number, take_lamp()).await;
    }
    let abort = async |number| manager.abort(transaction(number), None).await;
    let settle = async || manager.settle(transaction(3), Settlement::Abort).await;

    let standby = AbsentStandby::require(&world.url).await;
    assert_eq!(
        standby.cancel_waits(try_vote(&manager, 4, take_lamp())).await,
        None
    );
    assert_unconfirmed(&world, &standby, "commit", async || {
        manager.commit(transaction(1), redo.clone()).await
    })
    .await;
    assert_unconfirmed(&world, &standby, "abort", async || abort(2).await).await;
    assert_unconfirmed(&world, &standby, "abort before the vote", async || abort(4).await).await;
    assert_unconfirmed(&world, &standby, "settle", settle).await;
    assert_unconfirmed(&world, &standby, "release", async || holds.release(&hold).await).await;

    standby.remove().await;
    commit(&manager, 1, redo).await;
    for number in [2, 4] {
        abort(number).await.unwrap();
    }
    settle().await.unwrap();
    holds.release(&hold).await.unwrap();
    // One lamp is sold. The settled transaction's lamp stays reserved, because a settlement leaves the
    // service's data to the operator.
    assert_eq!(world.lamps().await, (18, 1));
}

#[tokio::test]
async fn a_cancelled_wait_confirms_no_promise_that_raised_its_own_commit_level() {
    let (_server, world) = start().await;
    let mut options = world.options();
    options.url = options
        .url
        .replace("options=", "options=-csynchronous_commit%3Dlocal%20");
    let postgres = world.preparing_with(options).await;
    let standby = AbsentStandby::require(&world.url).await;
    let raised = Script::new(&[
        "set local synchronous_commit = on",
        "insert into seats values (1)",
    ]);
    let voted = standby.cancel_waits(try_vote(&postgres, 1, raised.bytes())).await;
    assert_eq!((voted, world.count_prepared().await), (None, 1));
}

#[tokio::test]
async fn a_cancelled_wait_confirms_no_promise_that_turned_warnings_off() {
    async fn check(world: &World, manager: impl ResourceManager, operation: Bytes) {
        let standby = AbsentStandby::require(&world.url).await;
        assert_eq!(standby.cancel_waits(try_vote(&manager, 1, operation)).await, None);
        standby.remove().await;
        assert_eq!(manager.prepared().await.unwrap(), [transaction(1)]);
    }
    let quiet = ["set client_min_messages = error", "insert into seats values (1)"];
    let (server, world) = start().await;
    check(&world, world.preparing().await, Script::new(&quiet).bytes()).await;
    let world = World::at(&server.url("postgres"), "reserving").await;
    check(&world, world.reserving().await, plan([&quiet, &[], &[]])).await;
}

#[tokio::test]
async fn a_shared_promise_is_kept_but_not_confirmed_after_a_cancelled_wait() {
    async fn check(world: &World, manager: impl ResourceManager, operation: Bytes) {
        let journal = manager.shared_journal().unwrap();
        let state = journal.heartbeat("127.0.0.1:1").await.unwrap();
        journal.confirm(state.witness.generation, None).await.unwrap();

        let standby = AbsentStandby::require(&world.url).await;
        manager.prepare(transaction(1), operation).await.unwrap();
        let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
        standby.cancel_waits(promise).await.unwrap_err();
        standby
            .cancel_waits(journal.find(transaction(1)))
            .await
            .unwrap_err();

        standby.remove().await;
        let found = journal.find(transaction(1)).await.unwrap();
        assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
        commit(&manager, 1, Bytes::new()).await;
    }
    let shared = |world: &World| {
        let mut options = world.options();
        options.shares_journal = true;
        options
    };
    let (server, world) = start().await;
    check(&world, world.preparing_with(shared(&world)).await, take_seat(1)).await;
    assert_eq!(world.taken().await, [1]);

    let world = World::at(&server.url("postgres"), "reserving").await;
    check(&world, world.reserving_with(shared(&world)).await, take_lamp()).await;
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn the_abort_of_an_interrupted_operation_does_not_wait_for_the_standby() {
    async fn interrupt_and_abort(world: &World, manager: impl ResourceManager, operation: Bytes) {
        let standby = AbsentStandby::require(&world.url).await;
        manager.prepare(transaction(1), operation).await.unwrap_err();
        standby
            .cancel_waits(manager.abort(transaction(1), None))
            .await
            .unwrap();
        standby.remove().await;
    }
    let (_server, world) = start().await;
    let disconnect = ["select pg_terminate_backend(pg_backend_pid())"];
    interrupt_and_abort(&world, world.preparing().await, Script::new(&disconnect).bytes()).await;
    interrupt_and_abort(&world, world.reserving().await, plan([&disconnect, &[], &[]])).await;
}

#[tokio::test]
async fn a_repeated_release_of_a_hold_takes_no_connection_from_decisions() {
    let (_server, world) = start().await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let manager = world.reserving_with(options).await;
    let (holds, released) = (manager.holds().await.unwrap(), id("released"));
    AbsentStandby::require(&world.url).await;
    let list = async {
        world
            .wait_until("select exists (select from pg_stat_activity where wait_event = 'SyncRep')")
            .await;
        manager.prepared().await
    };
    select! {
        released = holds.release(&released) => panic!("{released:?}"),
        listed = list => assert_eq!(listed.unwrap(), []),
    }
}
