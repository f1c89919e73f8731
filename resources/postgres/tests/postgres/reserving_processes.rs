//! Reservations without a data folder, whose records PostgreSQL writes in separate SQL transactions.

use std::sync::Arc;

use futures::future::join_all;
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};
use unanimo_postgres::{PostgresOptions, Reservations};

use crate::per_database::reserving_processes::ReservingProcess;
use crate::support::{Script, Scripts, World, take_lamp, transaction};

/// Starts one process's resource manager and shared journal, and confirms its generation as if the cluster
/// had registered it.
pub(crate) async fn start_process(
    options: PostgresOptions,
    address: &str,
) -> (Reservations<Scripts>, Arc<dyn SharedJournal>) {
    let ReservingProcess { manager, journal } = ReservingProcess::start_silently(options, address).await;
    (manager, journal)
}

/// Runs `reserve` without making the promise yet, and returns the redo.
pub(crate) async fn reserve(manager: &Reservations<Scripts>, number: u64, operation: Bytes) -> Bytes {
    match manager.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

/// Makes promises and decisions wait for an advisory lock of the test's schema, and takes that lock.
async fn delay_promises(world: &World) {
    let delay = "create function wait() returns trigger language plpgsql as \
                 $$ begin perform pg_advisory_xact_lock_shared(hashtext(current_schema)); return new; end $$; \
                 create trigger wait before update on unanimo_reservations for each row execute function wait(); \
                 select pg_advisory_lock(hashtext(current_schema))";
    world.run(delay).await;
}

#[tokio::test]
async fn an_abort_waits_for_an_uncommitted_reservation_and_cancels_it() {
    let world = World::new("waiting_abort").await;
    let (late, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (other, _) = start_process(world.options(), "127.0.0.1:2").await;
    delay_promises(&world).await;
    let plan = Script::of_methods([
        &["insert into seats values (1)"],
        &[],
        &["update seats set seat = seat + 1"],
    ]);
    reserve(&late, 1, plan.bytes()).await;
    let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
    let abort = async {
        world
            .wait_until("select exists (select from unanimo_promises)")
            .await;
        other.abort(transaction(1), Some(Bytes::new())).await.unwrap();
    };
    let unlock = "select count(pg_advisory_unlock(hashtext(current_schema))) > 0 from pg_stat_activity \
                  where wait_event = 'transactionid' and query like '%/waiting_abort%'";
    let (promised, (), ()) = tokio::join!(promise, abort, world.wait_until(unlock));
    assert!(matches!(promised.unwrap(), Promise::Yes(_)));
    assert_eq!(
        (world.taken().await, other.prepared().await.unwrap()),
        (vec![2], vec![])
    );
}

/// One process may still be committing the reservation of a late Prepare while another process applies the
/// Abort, and closes the id.
#[tokio::test]
async fn a_reservation_that_is_being_committed_keeps_its_record() {
    let world = World::new("late_reservation").await;
    let (late, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (other, other_journal) = start_process(world.options(), "127.0.0.1:2").await;
    delay_promises(&world).await;
    reserve(&late, 1, take_lamp()).await;
    let record = Bytes::from_static(b"record");
    let promise = tokio::spawn(async move {
        let promised = journal.promise(transaction(1), RequestHash::NONE, record);
        promised.await
    });
    world
        .wait_until("select exists (select from unanimo_promises)")
        .await;
    // The abort waits for the reservation. The cancellation stands in for its lock timeout.
    let cancel = "select count(pg_cancel_backend(pid)) > 0 from pg_stat_activity \
                  where wait_event = 'transactionid' and query like '%/late_reservation%'";
    let (aborted, ()) = tokio::join!(
        other.abort(transaction(1), Some(Bytes::new())),
        world.wait_until(cancel)
    );
    assert!(
        matches!(aborted, Err(ResourceError::Unavailable { .. })),
        "{aborted:?}"
    );
    let below = transaction(2);
    other_journal.close_below(below).await.unwrap();
    let unlock =
        "select pg_advisory_unlock(hashtext(current_schema)); drop trigger wait on unanimo_reservations";
    world.run(unlock).await;
    assert!(matches!(promise.await.unwrap().unwrap(), Promise::Yes(_)));
    // The record has survived, so if the `late` process dies, another can find the promise, inquire, and
    // cancel the reservation.
    let found = other_journal.find(transaction(1)).await.unwrap();
    assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
    other.abort(transaction(1), Some(Bytes::new())).await.unwrap();
    assert_eq!(
        other_journal.find(transaction(1)).await.unwrap(),
        Lookup::Closed { below }
    );
}

#[tokio::test]
async fn unrelated_serializable_reservations_do_not_conflict() {
    let world = World::new("serializable_reservations").await;
    let (manager, journal) = start_process(world.serializable_options(), "127.0.0.1:1").await;
    let record_level = "insert into sold select current_setting('transaction_isolation')";
    let operation = Script::of_methods([&[], &[record_level], &[record_level]]).bytes();
    let order = async |number| {
        reserve(&manager, number, operation.clone()).await;
        let promise = journal
            .promise(transaction(number), RequestHash::NONE, "record".into())
            .await;
        assert!(matches!(promise, Ok(Promise::Yes(_))), "{promise:?}");
        match number % 8 {
            0..3 => manager.commit(transaction(number), Bytes::new()).await.map(drop),
            _ => manager.abort(transaction(number), Some(Bytes::new())).await,
        }
        .unwrap();
    };
    for round in 0..10 {
        // With the statistics of small tables the planner prefers sequential scans.
        let analyze = "analyze unanimo_reservations, unanimo_promises";
        world.run(analyze).await;
        journal.heartbeat("127.0.0.1:1").await.unwrap();
        join_all((1..=4).map(|number| order(4 * round + number))).await;
    }
    world
        .wait_until("select count(*) = 40 from sold where item = 'serializable'")
        .await;
}
