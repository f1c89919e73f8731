//! Reservations: promises, decisions, and errors in the service's methods.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use unanimo_mariadb::{BoxError, MariaDb, Reservation, Sql, Vote, mysql_async};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _, Settlement};

use crate::reserving_processes::ReservingProcess;
use crate::support::{
    Script, TIMEOUT, World, commit, connect_with_retry, is_check_violation, no, start_server, take_lamp,
    transaction, vote, yes,
};

#[tokio::test]
async fn reservations_hold_no_row_locks_in_doubt() {
    let world = World::new("hot_rows").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (4, 2);
    let manager = world.reserving_with(options).await;
    let promises = join_all((0..20).map(|number| yes(&manager, number, take_lamp()))).await;
    let reason = no(&manager, 20, take_lamp()).await;
    assert!(is_check_violation(&reason), "{reason}");
    let commits = promises
        .into_iter()
        .zip(0..)
        .map(|(redo, number)| commit(&manager, number, redo));
    tokio::time::timeout(TIMEOUT, join_all(commits))
        .await
        .expect("no deadlock");
    assert_eq!(world.lamps().await, (0, 20));
}

#[tokio::test]
async fn a_refusal_rolls_back_and_reports_whether_it_is_retryable() {
    let world = World::new("refusals").await;
    let mut options = world.options();
    options.lock_timeout = Duration::ZERO;
    let manager = world.reserving_with(options).await;
    let insert = "insert into sold values ('lamp')";
    let mut other = world.connect().await;
    let lock = "start transaction; update stock set free = 5 where item = 'sofa'";
    mysql_async::prelude::Queryable::query_drop(&mut other, lock)
        .await
        .unwrap();
    for (statement, is_busy, expected) in [
        (
            "update stock set free = free + 1 where item = 'sofa'",
            true,
            "1205",
        ),
        (
            "signal sqlstate '45000' set message_text = 'sold out'",
            false,
            "sold out",
        ),
        ("insert into stock values ('lamp', 1)", false, "Duplicate entry"),
    ] {
        let reason = no(&manager, 1, Script::new(&[insert, statement]).bytes()).await;
        assert_eq!(reason.starts_with("busy:"), is_busy, "{reason}");
        assert!(reason.contains(expected), "{reason}");
    }
    let reason = no(&manager, 1, Bytes::from_static(b"{")).await;
    assert!(reason.contains("malformed operation"), "{reason}");
    let mut read = Script::new(&[insert]);
    read.only_reads = true;
    assert_eq!(vote(&manager, 1, read.bytes()).await, Preparation::ReadOnly);
    assert_eq!(world.lamps().await, (20, 0));
    assert_eq!(manager.prepared().await.unwrap(), []);
}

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
async fn a_settled_reservation_is_neither_listed_nor_applied_again() {
    for (name, has_folder) in [("settled_by_hand", true), ("settled_by_hand_shared", false)] {
        let world = World::new(name).await;
        let (manager, redo) = if has_folder {
            let manager = world.reserving().await;
            yes(&manager, 1, take_lamp()).await;
            let redo = yes(&manager, 2, take_lamp()).await;
            (manager, redo)
        } else {
            let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
            process.promise(1).await;
            process.promise(2).await;
            (process.manager, Bytes::new())
        };
        let by_hand =
            "insert into sold values ('lamp'); update stock set free = free + 1 where item = 'lamp'";
        world.run(by_hand).await;
        // A mark survives even a mistaken abort.
        for (number, settlement) in [
            (1, Settlement::Commit),
            (2, Settlement::Abort),
            (1, Settlement::Abort),
            (3, Settlement::Commit),
        ] {
            manager.settle(transaction(number), settlement).await.unwrap();
        }
        assert_eq!(manager.prepared().await.unwrap(), []);
        commit(&manager, 1, redo.clone()).await;
        manager.abort(transaction(2), Some(redo)).await.unwrap();
        assert_eq!(world.lamps().await, (19, 1), "{name}");
    }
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
async fn a_reservation_that_was_deleted_by_hand_is_reported_as_lost() {
    let world = World::new("by_hand").await;
    let manager = world.reserving().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    world.run("delete from unanimo_branches").await;
    let error = manager.commit(transaction(1), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    assert_eq!(world.lamps().await, (19, 0), "a lost reservation was confirmed");
    assert_eq!(manager.prepared().await.unwrap(), []);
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
async fn an_interrupted_call_is_killed_on_the_server() {
    let world = World::new("interrupted_call").await;
    let manager = world.reserving().await;
    let waits = "select count(*) from information_schema.processlist where db = 'interrupted_call' and info like 'select sleep%'";
    let take = "update stock set free = free - 1 where item = 'lamp'";
    let (interrupted, script) = (manager.clone(), Script::new(&[take, "select sleep(600)"]).bytes());
    let called = tokio::spawn(async move { interrupted.prepare(transaction(1), script).await });
    world.wait_until(waits).await;
    called.abort();
    assert!(called.await.unwrap_err().is_cancelled());
    manager.abort(transaction(1), None).await.unwrap();
    assert_eq!(world.rows::<i64>(waits).await, [0]);
    // Succeeds only if the row is unlocked.
    yes(&manager, 2, take_lamp()).await;
    // Calls of an earlier run are killed as well.
    let (earlier, script) = (manager.clone(), Script::new(&["select sleep(600)"]).bytes());
    let called = tokio::spawn(async move { earlier.prepare(transaction(3), script).await });
    world.wait_until(waits).await;
    world.reserving().await;
    assert_eq!(world.rows::<i64>(waits).await, [0]);
    assert!(called.await.unwrap().is_err());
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
    let server = connect_with_retry(|| MariaDb::connect_with(world.options())).await;
    let manager = server.reservation(PanickingReservation);
    let panicking = manager.clone();
    let called = tokio::spawn(async move { panicking.prepare(transaction(1), take_lamp()).await });
    assert!(called.await.unwrap_err().is_panic());
    manager.abort(transaction(1), None).await.unwrap();
    let free = "set innodb_lock_wait_timeout = 0; update stock set free = 20 where item = 'lamp'";
    world.run(free).await;
    assert_eq!(world.lamps().await, (20, 0));
}

#[tokio::test]
async fn a_second_operation_is_refused_with_a_hint_to_use_xa() {
    let world = World::new("one_operation").await;
    let manager = world.reserving().await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let extended = manager.extend(transaction(1), redo, take_lamp()).await.unwrap();
    assert!(matches!(extended, Preparation::NoWith(reason) if reason.contains("MariaDb::xa")));
}

#[tokio::test]
async fn with_a_data_folder_a_malformed_operation_needs_no_connection() {
    let manager = World::new("malformed").await.reserving().await;
    let vote = manager.prepare(transaction(1), "{".into()).now_or_never();
    assert!(matches!(vote, Some(Ok(Preparation::NoWith(_)))), "{vote:?}");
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
async fn a_backlog_of_decisions_refuses_a_reservation_at_the_queue_deadline() {
    let world = World::new("backlog_deadline").await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let timeout = options.operation_timeout;
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 0, take_lamp()).await;
    // Polled only once, so the backlog stays.
    let mut backlog = join_all((0..10).map(|_| manager.commit(transaction(0), redo.clone())));
    assert!(futures::poll!(&mut backlog).is_pending());
    tokio::time::pause();
    let refused = tokio::time::timeout(timeout * 3 / 4, manager.prepare(transaction(1), take_lamp())).await;
    let error = refused.unwrap().unwrap_err().to_string();
    assert!(error.contains("backlog of decisions"), "{error}");
}

#[tokio::test]
async fn a_forbidden_file_is_a_final_no() {
    let server = start_server(&[("secure-file-priv", "/usr")]);
    let manager = World::at(&server.url(""), "forbidden_file")
        .await
        .reserving()
        .await;
    let export = Script::new(&["select 1 into outfile 'export'"]);
    let reason = no(&manager, 1, export.bytes()).await;
    assert!(
        reason.contains("1290") && !reason.starts_with("busy:"),
        "{reason}"
    );
}
