//! The journal of reservations without a data folder: its generations, positions and locks.

use std::cell::Cell;

use futures::FutureExt as _;
use futures::future::join_all;
use mysql_async::prelude::Queryable as _;
use tokio::time::Instant;
use unanimo_mariadb::{ConnectError, MariaDb, MariaDbOptions};
use unanimo_participant::shared_journal::{Lookup, Promise};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _, Settlement};

use crate::crashes::start_unflushed;
use crate::dialect::{numbers, open};
use crate::per_database::reserving_processes::{RECORD, REQUEST, ReservingProcess, start_two};
use crate::support::{
    CANCEL, EXPECT_ONE_ROW, Script, TIMEOUT, World, abort, by_flavor, commit, journal_at, start_server,
    transaction,
};

#[tokio::test]
async fn a_late_prepare_of_an_aborted_transaction_is_refused() {
    let (world, first, second) = start_two("late_prepare").await;
    first.promise(1).await;
    second.abort(1).await;
    first.abort(1).await;
    second.hold(1).await;
    let late = second
        .journal
        .promise(transaction(1), REQUEST, RECORD.into())
        .await;
    assert!(
        matches!(&late, Ok(Promise::No { reason }) if reason.contains("aborted")),
        "{late:?}"
    );
    assert_eq!(world.lamps().await, (20, 0));
    first.journal.close_below(transaction(2)).await.unwrap();
    assert_eq!(
        world
            .number("select count(*) from unanimo_promises where transaction <> ''")
            .await,
        0
    );
}

/// A MyISAM table counts the calls of `confirm`, because a rollback does not undo its changes.
#[tokio::test]
async fn confirm_does_not_run_again_after_another_process_has_committed() {
    let (world, first, second) = start_two("confirmed_once").await;
    world.run("create table calls (a int) engine = MyISAM").await;
    let counting = Script {
        confirm: vec!["insert into calls values ()".to_owned()],
        ..Script::default()
    };
    first.promise_operation(1, counting.bytes()).await;
    for process in [&second, &first] {
        let committed = process.manager.commit(transaction(1), Bytes::new());
        committed.await.unwrap();
    }
    assert_eq!(world.rows::<i64>("select count(*) from calls").await, [1]);
}

#[tokio::test]
async fn closing_does_not_wait_for_a_running_decision() {
    let world = World::new("closing_locked").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    for number in 1..3 {
        process.promise(number).await;
    }
    process.commit(1).await;
    // A decision locks the row of its promise while the service's method runs.
    let in_doubt = transaction(2).to_string();
    let lock = format!(
        "start transaction; select 1 from unanimo_promises where transaction = '{in_doubt}' for update"
    );
    let mut deciding = world.connect().await;
    deciding.query_drop(lock).await.unwrap();
    process.journal.close_below(transaction(3)).await.unwrap();
    let left = "select transaction from unanimo_promises where transaction <> ''";
    assert_eq!(world.rows::<String>(left).await, [in_doubt]);
}

/// Runs with snapshot isolation, which is the default since MariaDB 11.6.2.
#[tokio::test]
async fn a_promise_succeeds_if_the_watermark_advances_after_its_snapshot() {
    let world = World::on_mariadb("isolated").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let isolate = "set innodb_snapshot_isolation = on";
    let take = "update stock set free = free - 1 where item = 'lamp'";
    let operation = Script::new(&[isolate, "select free from stock", take]).bytes();
    process.reserve(1, operation).await;
    process.journal.close_below(transaction(0)).await.unwrap();
    let promised = process.journal.promise(transaction(1), REQUEST, RECORD.into());
    let promised = promised.await.unwrap();
    assert!(matches!(promised, Promise::Yes(_)), "{promised:?}");
}

/// A demoted primary keeps the liveness lock, but may lack the promises of its successor.
#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_fails_while_the_server_is_read_only() {
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "demoted").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    world.run("set global read_only = 1").await;
    let error = process.journal.find(transaction(1)).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains("read-only"), "{error}");
    world.run("set global read_only = 0").await;
    assert_eq!(process.find(1).await, Lookup::Nothing);
}

#[tokio::test]
async fn a_generation_lasts_as_long_as_a_process_is_alive() {
    let world = World::new("alive").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let begun = first
        .journal
        .heartbeat("127.0.0.1:1")
        .await
        .unwrap()
        .witness
        .generation;
    let promised = first.promise(1).await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    first.journal.leave().await.unwrap();
    let state = second.journal.heartbeat("127.0.0.1:2").await.unwrap();
    assert_eq!((state.witness.generation, state.is_confirmed), (begun, true));
    assert_eq!(state.addresses, ["127.0.0.1:2"]);
    second.journal.leave().await.unwrap();
    let next = second.journal.heartbeat("127.0.0.1:2").await.unwrap();
    assert!(next.witness.generation > begun && !next.is_confirmed, "{next:?}");
    assert_eq!(next.witness.position, promised.position);
    // Until the cluster has confirmed the new generation, lookups and syncs fail.
    assert!(second.journal.find(transaction(1)).await.is_err());
    assert!(second.journal.sync().await.is_err());

    // A process may detect late that it has lost its liveness lock.
    journal_at(&second.manager, "127.0.0.1:2").await;
    second.send_heartbeat("127.0.0.1:2").await;
    second.hold(2).await;
    let lock_holder = "is_used_lock(concat('unanimo/test/alive/alive/', session))";
    let connection = format!("select {lock_holder} from unanimo_processes");
    let connection: u64 = world.rows(&connection).await[0];
    world.run(&format!("kill {connection}")).await;
    let is_gone = format!("select {lock_holder} is null from unanimo_processes");
    world.wait_until(&is_gone).await;
    let late = second
        .journal
        .promise(transaction(2), REQUEST, RECORD.into())
        .await;
    assert!(
        matches!(&late, Ok(Promise::No { reason }) if reason.starts_with("busy:")),
        "{late:?}"
    );
    assert_eq!(world.lamps().await, (19, 0));
}

#[tokio::test]
async fn a_promise_costs_one_forced_write() {
    const PROMISES: u64 = 24;
    // A server on the disk, without forced writes in the background. MySQL's log threads would force each
    // change of the log as soon as they see it, whether or not a commit waits for it.
    let server = start_unflushed("forced");
    let world = World::at(&server.url(""), "forced").await;
    world.run("update stock set free = 1000000").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let count = async || {
        world
            .rows::<(String, u64)>("show global status like 'innodb_data_fsyncs'")
            .await[0]
            .1
    };
    let deadline = Instant::now() + TIMEOUT;
    for first in (0..).step_by(PROMISES as usize) {
        let before = count().await;
        for number in first..first + PROMISES {
            process.promise(number).await;
        }
        let written = count().await - before;
        assert!(written >= PROMISES, "{written} forced writes");
        // The server also forces some writes for other reasons, and a slow round sees more of them, so the
        // test retries.
        if written < PROMISES * 2 {
            break;
        }
        assert!(Instant::now() < deadline, "{written} forced writes");
    }
}

#[tokio::test]
async fn a_dump_restored_into_the_running_server_is_detected() {
    let world = World::new("dumped").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let dump = "create table dump like unanimo_promises; insert into dump select * from unanimo_promises";
    process.journal.sync().await.unwrap();
    world.run(dump).await;
    process.journal.sync().await.unwrap();
    world
        .run("drop table unanimo_promises; rename table dump to unanimo_promises")
        .await;
    let error = process.journal.sync().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    assert!(error.to_string().contains("an older copy"), "{error}");
}

#[tokio::test]
async fn xa_without_a_data_folder_is_refused_with_a_remedy() {
    let world = World::new("xa_without_folder").await;
    let mut options = world.options();
    options.shares_journal = true;
    let server = open(options.clone()).await;
    let error = server.xa().await.err().unwrap();
    assert!(matches!(error, ConnectError::XaWithoutFolder));
    assert!(
        error.to_string().contains("or use MariaDb::reservation"),
        "{error}"
    );
}

/// Mode 1 is MariaDB's default, and mode 2 that of MySQL and Galera. Only in mode 0 does a table lock order
/// the positions.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_syncs_keep_the_highest_position() {
    for mode in ["0", "1", "2"] {
        let server = start_server(&[("innodb_autoinc_lock_mode", mode)]);
        let world = World::at(&server.url(""), "interleaved").await;
        if by_flavor(false, mode == "0") {
            let options = MariaDbOptions {
                shares_journal: true,
                ..world.options()
            };
            let error = MariaDb::connect_with(options).await.err().unwrap();
            assert!(error.to_string().contains("innodb_autoinc_lock_mode"), "{error}");
            continue;
        }
        // Separate processes, because the calls of one process share a sync.
        let mut processes = Vec::new();
        for port in 1..=8 {
            processes.push(ReservingProcess::start(&world, &format!("127.0.0.1:{port}")).await);
        }
        let mut highest = 0;
        for _ in 0..200 {
            for synced in join_all(processes.iter().map(|process| process.journal.sync())).await {
                match synced {
                    Ok(witness) => highest = highest.max(witness.position.0),
                    // While the disk stalls, some calls exceed their lock timeout.
                    Err(error) => assert!(!error.to_string().contains("Deadlock"), "mode {mode}: {error}"),
                }
            }
            let stored: u64 = world.rows("select max(position) from unanimo_promises").await[0];
            assert!(highest <= stored, "mode {mode}: {highest}, {stored}");
        }
        assert!(highest > 0);
    }
}

#[tokio::test]
async fn concurrent_syncs_of_one_process_share_a_forced_write() {
    let world = World::new("shared_syncs").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let syncs = (0..20).map(|_| process.journal.sync().map(Result::unwrap));
    let synced = join_all(syncs).await;
    assert!(synced[0] < synced[1], "{synced:?}");
    assert_eq!(synced[1..], [synced[1]; 19]);
}

#[tokio::test]
async fn a_waiting_sync_blocks_a_new_generation_but_no_promise() {
    let world = World::new("waiting_sync").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    process.journal.sync().await.unwrap();
    let mut other_sync = world.connect().await;
    let lock = "begin; select 1 from unanimo_promises where transaction = '' for update";
    let read_committed = "set transaction isolation level read committed";
    other_sync
        .query_drop(format!("{read_committed}; {lock}"))
        .await
        .unwrap();
    let is_waiting = "select count(*) from information_schema.processlist \
                      where db = 'waiting_sync' and info like 'replace %' and /*M! time_ms > 100 */ /*!80000 time > 1 */";
    // A stalled disk may outlast the sync's lock timeout, so the test retries.
    for number in 1..=3 {
        let mut sync = process.journal.sync();
        tokio::select! {
            _ = &mut sync => continue,
            () = world.wait_until(is_waiting) => {}
        }
        process.promise(number).await;
        let begin_generation = "select 1 from unanimo_participants for update nowait";
        let begun = world.connect().await.query_drop(begin_generation).await;
        if world.rows::<i64>(is_waiting).await == [1] {
            assert!(begun.unwrap_err().to_string().contains(by_flavor("1205", "3572")));
            other_sync.query_drop("commit").await.unwrap();
            sync.await.unwrap();
            return;
        }
    }
    panic!("the sync has blocked each promise");
}

#[tokio::test]
async fn a_lookup_overtakes_a_backlog_of_decisions_and_a_reservation_waits_for_it() {
    const BACKLOG: u64 = 12;
    for (name, is_commit) in [("confirm_backlog", true), ("cancel_backlog", false)] {
        let world = World::new(name).await;
        let mut options = world.options();
        options.finishing_connections = 1;
        let process = ReservingProcess::start_with(options, "127.0.0.1:1").await;
        for number in 0..BACKLOG {
            process.promise(number).await;
        }
        let applied = Cell::new(0);
        let apply = async |number| {
            match is_commit {
                true => commit(&process.manager, number, Bytes::new()).await,
                false => abort(&process.manager, number, Some(Bytes::new())).await,
            }
            applied.set(applied.get() + 1);
        };
        let mut backlog = join_all((0..BACKLOG).map(apply));
        assert!(futures::poll!(&mut backlog).is_pending());
        let lookup = process.find(99).map(|_| applied.get());
        let reservation = process
            .reserve(BACKLOG, Script::new(&[]).bytes())
            .map(|_| applied.get());
        let (_, before_lookup, before_reservation) = tokio::join!(backlog, lookup, reservation);
        assert!(before_lookup <= 1, "{name}: {before_lookup}");
        // One decision has the connection, and four may wait.
        assert!(before_reservation >= BACKLOG - 5, "{name}: {before_reservation}");
    }
}

#[tokio::test]
async fn a_no_after_a_cancelled_statement_keeps_its_reason() {
    let world = World::new("cancelled_no").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let script = Script::new(&["do 1", CANCEL, EXPECT_ONE_ROW]).bytes();
    let voted = process.manager.prepare(transaction(1), script).await.unwrap();
    assert!(
        matches!(&voted, Preparation::NoWith(reason) if *reason == "no row has changed"),
        "{voted:?}"
    );
    process.hold(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_manual_abort_makes_the_first_one_durable() {
    let mut server = start_unflushed("settled");
    let world = World::at(&server.url(""), "settled").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    process.promise(1).await;
    // The first commit is visible, but not durable.
    for flush in [0, 1] {
        world
            .run(&format!("set global innodb_flush_log_at_trx_commit = {flush}"))
            .await;
        process
            .manager
            .settle(transaction(1), Settlement::Abort)
            .await
            .unwrap();
    }
    server.restart().unwrap();
    let waiting = "select count(waiting_since) from unanimo_promises";
    assert_eq!(world.rows::<i64>(waiting).await, [0]);
}

#[tokio::test]
async fn a_start_skips_the_rows_of_others_if_the_participant_is_new_or_has_the_documented_index() {
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "neighbours").await;
    let stopped = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let position = stopped.journal.sync().await.unwrap().position;
    // Stays open, because a closing connection moves its counters to the global ones.
    let mut neighbour = world.connect().await;
    let fill = format!(
        "insert into unanimo_promises (transaction, participant) select seq, 'test/busy' from {}; commit",
        numbers(5000)
    );
    neighbour.query_drop(fill).await.unwrap();
    let count_scanned = async || {
        let status = "show global status where variable_name in ('Handler_read_prev', 'Handler_read_next')";
        let counters: Vec<(String, u64)> = world.rows(status).await;
        counters[0].1 + counters[1].1
    };
    let before = count_scanned().await;
    let mut options = world.options();
    options.participant = "new".parse().unwrap();
    ReservingProcess::start_with(options, "127.0.0.1:2").await;

    let readme = include_str!("../../../../docs/reference/mariadb.md");
    world
        .run(
            readme
                .lines()
                .find(|line| line.starts_with("alter table unanimo_promises"))
                .unwrap(),
        )
        .await;
    assert_eq!(
        stopped
            .journal
            .heartbeat("127.0.0.1:1")
            .await
            .unwrap()
            .witness
            .position,
        position
    );
    stopped.promise(1).await;
    let scanned = count_scanned().await - before;
    assert!(scanned < 1000, "{scanned}");
}
