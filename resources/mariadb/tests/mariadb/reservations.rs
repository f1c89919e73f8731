//! Reservations on MariaDB and MySQL: implicit commits, table locks, and interrupted statements.

use futures::future::{join, join_all};
use unanimo_mariadb::{BoxError, Reservation, Sql, Vote, mysql_async};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use crate::dialect::open;
use crate::per_database::reserving_processes::ReservingProcess;
use crate::support::{Script, World, commit, no, take_lamp, transaction, yes};

#[tokio::test]
async fn a_service_that_ends_its_transaction_itself_gets_a_no() {
    let world = World::new("ends_itself").await;
    let manager = world.reserving().await;
    let insert = "insert into sold values ('lamp')";
    let harmless = Script::new(&["update stock set free = 20 where item = 'lamp'"]).bytes();
    for statements in [
        &["set autocommit = 1", "select 1"],
        &["rollback", insert],
        &["commit", insert],
        &["create table if not exists other (a int)", insert],
    ] {
        for only_reads in [false, true] {
            let script = Script {
                only_reads,
                ..Script::new(statements)
            };
            // Committing this reservation begins the connection's next SQL transaction in advance, which the
            // script then runs in.
            yes(&manager, 2, harmless.clone()).await;
            let reason = no(&manager, 1, script.bytes()).await;
            assert!(reason.contains("ended its SQL transaction itself"), "{reason}");
            assert_eq!(world.lamps().await, (20, 0), "{script:?}");
            manager.abort(transaction(2), None).await.unwrap();
        }
    }
    assert_eq!(manager.prepared().await.unwrap(), []);
}

#[tokio::test]
async fn a_refusal_releases_table_locks() {
    for (name, has_folder) in [("table_locks", true), ("table_locks_shared", false)] {
        let world = World::new(name).await;
        let manager = match has_folder {
            true => world.reserving().await,
            false => ReservingProcess::start(&world, "127.0.0.1:1").await.manager,
        };
        for last in ["do 0", "signal sqlstate '45000'"] {
            let script = Script::new(&["lock tables sold write", "insert into sold values ('lamp')", last]);
            // Votes ReadOnly, because without a data folder a Yes would not check the guard savepoint until
            // the promise is stored.
            let script = Script {
                only_reads: true,
                ..script
            };
            no(&manager, 1, script.bytes()).await;
            let count = "select count(*) from sold for update nowait";
            assert_eq!(world.rows::<i64>(count).await, [0], "{name}: {last}");
        }
    }
}

#[tokio::test]
async fn an_operation_is_stored_verbatim_despite_the_session_charset() {
    let world = World::new("session_charset").await;
    let manager = world.reserving().await;
    let operation = Script::new(&["set collation_connection = latin1_swedish_ci", "do 1 /* 木 */"]).bytes();
    yes(&manager, 1, operation.clone()).await;
    let stored: Vec<Vec<u8>> = world.rows("select operation from unanimo_branches").await;
    assert_eq!(stored, [operation.to_vec()]);
}

#[tokio::test]
async fn an_interrupted_promise_is_indefinite_and_abort_rolls_it_back() {
    let world = World::new("interrupted").await;
    let manager = world.reserving().await;
    world.run(SLOW_INSERTS).await;
    let promise = manager.prepare(transaction(1), take_lamp());
    let (promised, ()) = join(promise, interrupt(&world, "kill query")).await;
    let error = promised.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    manager.abort(transaction(1), None).await.unwrap();
    assert_eq!(world.lamps().await, (20, 0));
}

#[tokio::test]
async fn an_interrupted_commit_confirms_once() {
    let world = World::new("interrupted_commit").await;
    let manager = world.reserving().await;
    let promises = [1, 2].map(|number| yes(&manager, number, take_lamp()));
    let promises = join_all(promises).await;
    // Succeeds only if idle connections do not keep the table's metadata lock.
    world
        .run(&format!("set lock_wait_timeout = 60; {SLOW_MARKS}"))
        .await;
    for ((redo, number), kill) in promises.into_iter().zip(1..).zip(["kill query", "kill"]) {
        join(commit(&manager, number, redo), interrupt(&world, kill)).await;
    }
    assert_eq!(world.lamps().await, (18, 2));
}

/// A trigger that makes every other attempt to write a mark sleep.
const SLOW_MARKS: &str = "create table attempts (number serial) engine = MyISAM; \
     create trigger slow before update on unanimo_branches for each row if old.commits < new.commits then \
     insert into attempts values (); do sleep(last_insert_id() % 2 * 600); end if";

/// A trigger that makes a reservation sleep. Skips placeholders, which have no operation.
const SLOW_INSERTS: &str = "create trigger slow before insert on unanimo_branches for each row \
                            do sleep(if(new.operation is not null, 600, 0))";

/// Interrupts the statement that sleeps.
async fn interrupt(world: &World, kill: &str) {
    let processes = format!("information_schema.processlist where db = '{}'", world.name);
    let sleeping = format!("from {processes} and state = 'User sleep'");
    world.wait_until(&format!("select count(*) {sleeping}")).await;
    let connection: u64 = world.rows(&format!("select id {sleeping}")).await[0];
    world.run(&format!("{kill} {connection}")).await;
}

/// Panics while it has a row locked.
struct PanickingReservation;

impl Reservation for PanickingReservation {
    type Operation = Script;

    async fn reserve(&self, sql: &mut Sql, script: &Script) -> Result<Vote, BoxError> {
        mysql_async::prelude::Queryable::query_drop(&mut **sql, script.reserve[0].as_str()).await?;
        panic!("simulated panic")
    }

    async fn confirm(&self, _: &mut Sql, _: &Script) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, _: &mut Sql, _: &Script) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_panic_is_rolled_back() {
    let world = World::new("panics").await;
    let server = open(world.options()).await;
    let manager = server.reservation(PanickingReservation);
    let panicking = manager.clone();
    let called = tokio::spawn(async move { panicking.prepare(transaction(1), take_lamp()).await });
    assert!(called.await.unwrap_err().is_panic());
    manager.abort(transaction(1), None).await.unwrap();
    let free = "set innodb_lock_wait_timeout = 0; update stock set free = 20 where item = 'lamp'";
    world.run(free).await;
    assert_eq!(world.lamps().await, (20, 0));
}

/// The server stores such an operation outside of its row.
#[tokio::test]
async fn a_large_reservation_is_decided_after_a_column_was_added() {
    let sell = vec![format!(
        "/* {} */ insert into sold values ('lamp')",
        "x".repeat(500_000)
    )];
    let operation = Script {
        confirm: sell.clone(),
        cancel: sell,
        ..Script::default()
    }
    .bytes();
    let world = World::new("large_operations").await;
    let (manager, process) = (
        world.reserving().await,
        ReservingProcess::start(&world, "127.0.0.1:1").await,
    );
    let mut redo = Bytes::new();
    for number in [1, 2] {
        redo = yes(&manager, number, operation.clone()).await;
        process.promise_operation(number, operation.clone()).await;
    }
    world
        .run("alter table unanimo_branches add note text; alter table unanimo_promises add note text")
        .await;
    for (manager, redo) in [(manager, redo), (process.manager, Bytes::new())] {
        manager.commit(transaction(1), redo.clone()).await.unwrap();
        manager.abort(transaction(2), Some(redo)).await.unwrap();
    }
    assert_eq!(world.lamps().await, (20, 4));
}

#[tokio::test]
async fn a_forbidden_file_is_a_final_no() {
    // The common server has `secure_file_priv`.
    let manager = World::new("forbidden_file").await.reserving().await;
    let export = Script::new(&["select 1 into outfile 'export'"]);
    let reason = no(&manager, 1, export.bytes()).await;
    assert!(
        reason.contains("1290") && !reason.starts_with("busy:"),
        "{reason}"
    );
}
