//! Reservations without a data folder: any process can apply the decision on another process's promise.

use std::sync::Arc;

use futures::future::join_all;
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _, Settlement};
use unanimo_postgres::{Postgres, PostgresOptions, Reservations};

use crate::reservations::take_lamp;
use crate::support::{Plan, Plans, World, transaction};

fn take_sofa() -> Bytes {
    let plan = Plan::new([
        &["update stock set free = free - 1 where item = 'sofa'"],
        &["insert into sold values ('sofa')"],
        &["update stock set free = free + 1 where item = 'sofa'"],
    ]);
    plan.bytes()
}

/// Starts one process's resource manager and shared journal, and confirms its generation as if the cluster
/// had registered it.
pub(crate) async fn start_process(
    mut options: PostgresOptions,
    address: &str,
) -> (Reservations<Plans>, Arc<dyn SharedJournal>) {
    options.shares_journal = true;
    let manager = Postgres::connect_with(options).await.unwrap().reservation(Plans);
    let journal = manager.shared_journal().unwrap();
    let state = journal.heartbeat(address).await.unwrap();
    let generation = state.witness.generation;
    journal.confirm(generation, None).await.unwrap();
    (manager, journal)
}

/// Runs `reserve` without making the promise yet, and returns the redo.
pub(crate) async fn reserve(manager: &Reservations<Plans>, number: u64, operation: Bytes) -> Bytes {
    match manager.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn any_process_can_apply_a_decision_exactly_once() {
    let world = World::with_stock("any_process").await;
    let (first, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (second, other_journal) = start_process(world.options(), "127.0.0.1:2").await;
    let (request, record) = (RequestHash::from_bytes([7; 32]), Bytes::from_static(b"record"));
    let assert_owned_elsewhere = async || {
        let error = second.prepare(transaction(1), take_sofa()).await.unwrap_err();
        assert!(error.to_string().contains("another process"), "{error}");
    };

    let held = reserve(&first, 1, take_sofa()).await;
    assert_owned_elsewhere().await;
    let promise = journal.promise(transaction(1), request, record.clone()).await;
    assert!(matches!(promise.unwrap(), Promise::Yes(_)));
    // The second process must not vote No for "sold out": the first has reserved the sofa for the same
    // transaction.
    assert_owned_elsewhere().await;
    // This redo is older than the promise, so an abort with it does not affect the promise.
    first.abort(transaction(1), Some(held)).await.unwrap();
    match other_journal.find(transaction(1)).await.unwrap() {
        Lookup::Promised { record: found, .. } => assert_eq!(found, record),
        other => panic!("{other:?}"),
    }
    for manager in [&second, &first, &second] {
        manager.commit(transaction(1), Bytes::new()).await.unwrap();
        assert_eq!(world.lamps().await, (20, 1));
    }
    assert_owned_elsewhere().await;
    let found = journal.find(transaction(1)).await.unwrap();
    assert_eq!(found, Lookup::Committed { request });

    // There is one sofa, so the second round can reserve it only if the first round's abort has put it back.
    let put_back = "update stock set free = 1 where item = 'sofa'";
    world.client.batch_execute(put_back).await.unwrap();
    for number in 2..4 {
        reserve(&first, number, take_sofa()).await;
        let promise = journal
            .promise(transaction(number), request, record.clone())
            .await;
        assert!(matches!(promise.unwrap(), Promise::Yes(_)));
        second
            .abort(transaction(number), Some(Bytes::new()))
            .await
            .unwrap();
        assert_eq!(journal.find(transaction(number)).await.unwrap(), Lookup::Nothing);
    }

    // After the ids were closed, only promises in doubt keep their rows.
    reserve(&first, 4, take_sofa()).await;
    let promise = journal.promise(transaction(4), request, record.clone()).await;
    assert!(matches!(promise.unwrap(), Promise::Yes(_)));
    journal.close_below(transaction(5)).await.unwrap();
    let found = journal.find(transaction(1)).await.unwrap();
    assert_eq!(
        found,
        Lookup::Closed {
            below: transaction(5)
        }
    );
    // The sofa is sold out, and the mark of the first transaction is deleted.
    assert_owned_elsewhere().await;
    let found = other_journal.find(transaction(4)).await.unwrap();
    assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
    let rows = "select (select count(*) from unanimo_reservations) = 1 and (select count(*) from unanimo_promises) = 1";
    world.wait_until(rows).await;
}

#[tokio::test]
async fn every_process_sees_a_manual_commit() {
    let world = World::with_stock("settled").await;
    let (first, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (second, other_journal) = start_process(world.options(), "127.0.0.1:2").await;
    let (tx, request) = (transaction(1), RequestHash::from_bytes([7; 32]));
    reserve(&first, 1, take_sofa()).await;
    let promise = journal.promise(tx, request, "record".into()).await;
    assert!(matches!(promise.unwrap(), Promise::Yes(_)));
    let remove = "delete from unanimo_reservations";
    world.client.batch_execute(remove).await.unwrap();
    assert!(second.commit(tx, Bytes::new()).await.is_err());
    journal.settle(tx, request).await.unwrap();
    let found = other_journal.find(tx).await.unwrap();
    assert_eq!(found, Lookup::Committed { request });
    second.commit(tx, Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn no_process_cancels_a_reservation_after_a_manual_abort() {
    let world = World::with_stock("settled_abort").await;
    let (manager, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (tx, request) = (transaction(1), RequestHash::from_bytes([7; 32]));
    reserve(&manager, 1, take_lamp()).await;
    let promise = journal.promise(tx, request, "record".into()).await;
    assert!(matches!(promise.unwrap(), Promise::Yes(_)));
    let put_back = "update stock set free = 20 where item = 'lamp'";
    world.client.batch_execute(put_back).await.unwrap();
    manager.settle(tx, Settlement::Abort).await.unwrap();
    assert_eq!(journal.find(tx).await.unwrap(), Lookup::Nothing);
    manager.abort(tx, Some(Bytes::new())).await.unwrap();
    assert_eq!(world.lamps().await, (20, 0));
}

/// Makes promises and decisions wait for an advisory lock of the test's schema, and takes that lock.
async fn delay_promises(world: &World) {
    let delay = "create function wait() returns trigger language plpgsql as \
                 $$ begin perform pg_advisory_xact_lock_shared(hashtext(current_schema)); return new; end $$; \
                 create trigger wait before update on unanimo_reservations for each row execute function wait(); \
                 select pg_advisory_lock(hashtext(current_schema))";
    world.client.batch_execute(delay).await.unwrap();
}

#[tokio::test]
async fn an_abort_waits_for_an_uncommitted_reservation_and_cancels_it() {
    let world = World::with_stock("waiting_abort").await;
    let (late, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (other, _) = start_process(world.options(), "127.0.0.1:2").await;
    delay_promises(&world).await;
    let plan = Plan::new([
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
    let world = World::with_stock("late_reservation").await;
    let (late, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (other, other_journal) = start_process(world.options(), "127.0.0.1:2").await;
    delay_promises(&world).await;
    reserve(&late, 1, take_sofa()).await;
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
    world.client.batch_execute(unlock).await.unwrap();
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
async fn a_duplicate_of_a_promised_reservation_does_not_vote_read_only() {
    let world = World::with_stock("idempotent_reserve").await;
    let (first, journal) = start_process(world.options(), "127.0.0.1:1").await;
    let (second, _) = start_process(world.options(), "127.0.0.1:2").await;
    reserve(&first, 1, take_sofa()).await;
    let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
    assert!(matches!(promise.await.unwrap(), Promise::Yes(_)));
    let mut nothing_to_do = Plan::new([&[]; 3]);
    nothing_to_do.only_reads = true;
    let vote = |number| second.prepare(transaction(number), nothing_to_do.bytes());
    let error = vote(1).await.unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    assert_eq!(vote(2).await.unwrap(), Preparation::ReadOnly);
    // The second process also does not vote No if only the first process, which may be a later version, can
    // parse the operation.
    let unparsed = second.prepare(transaction(1), "unknown kind".into()).await;
    let error = unparsed.unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
}

#[tokio::test]
async fn unrelated_serializable_reservations_do_not_conflict() {
    let world = World::with_stock("serializable_reservations").await;
    let (manager, journal) = start_process(world.serializable_options(), "127.0.0.1:1").await;
    let record_level = "insert into sold select current_setting('transaction_isolation')";
    let operation = Plan::new([&[], &[record_level], &[record_level]]).bytes();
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
        world.client.batch_execute(analyze).await.unwrap();
        journal.heartbeat("127.0.0.1:1").await.unwrap();
        join_all((1..=4).map(|number| order(4 * round + number))).await;
    }
    world
        .wait_until("select count(*) = 40 from sold where item = 'serializable'")
        .await;
}
