//! Reservations without a data folder: any process can apply the decision on another process's promise.

use std::cell::Cell;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::join_all;
use mysql_async::prelude::Queryable as _;
use tokio::time::Instant;
use unanimo_core::{Generation, RequestHash};
use unanimo_harness::MariaDbServer;
use unanimo_mariadb::{ConnectError, MariaDb, MariaDbOptions, Reservations};
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _, Settlement};

use crate::crashes::start_unflushed;
use crate::support::{
    CANCEL, EXPECT_ONE_ROW, Script, Scripts, TIMEOUT, World, abort, by_flavor, commit, connect_with_retry,
    no, numbers, start_server, take_lamp, transaction,
};

pub(crate) const REQUEST: RequestHash = RequestHash::from_bytes([7; 32]);
pub(crate) const RECORD: &[u8] = b"record";

/// A process that the cluster has confirmed.
pub(crate) struct ReservingProcess {
    pub(crate) manager: Reservations<Scripts>,
    pub(crate) journal: Arc<dyn SharedJournal>,
}

impl ReservingProcess {
    pub(crate) async fn start(world: &World, address: &str) -> Self {
        Self::start_with(world.options(), address).await
    }

    pub(crate) async fn start_with(mut options: MariaDbOptions, address: &str) -> Self {
        options.shares_journal = true;
        let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
        let manager = server.reservation(Scripts);
        let journal = manager.shared_journal().unwrap();
        let process = Self { manager, journal };
        process.confirm(address).await;
        process
    }

    async fn confirm(&self, address: &str) -> Generation {
        let generation = self.journal.heartbeat(address).await.unwrap().witness.generation;
        self.journal.confirm(generation, None).await.unwrap();
        // Other processes learn of the confirmation with their next heartbeat.
        self.send_heartbeat(address).await;
        generation
    }

    /// Without a heartbeat for five seconds a process counts as dead.
    pub(crate) async fn send_heartbeat(&self, address: &str) {
        self.journal.heartbeat(address).await.unwrap();
    }

    /// Takes a lamp, and promises it.
    pub(crate) async fn promise(&self, number: u64) -> Promise {
        self.promise_operation(number, take_lamp()).await
    }

    pub(crate) async fn promise_operation(&self, number: u64, operation: Bytes) -> Promise {
        self.reserve(number, operation).await;
        let promised = self.journal.promise(transaction(number), REQUEST, RECORD.into());
        promised.await.unwrap()
    }

    /// Reserves a lamp in this process without promising it, and returns the redo.
    pub(crate) async fn hold(&self, number: u64) -> Bytes {
        self.reserve(number, take_lamp()).await
    }

    async fn reserve(&self, number: u64, operation: Bytes) -> Bytes {
        match self
            .manager
            .prepare(transaction(number), operation)
            .await
            .unwrap()
        {
            Preparation::Yes { redo } => redo,
            other => panic!("{other:?}"),
        }
    }

    async fn assert_owned_elsewhere(&self, number: u64) {
        let error = self.manager.prepare(transaction(number), take_lamp()).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("another process"), "{error}");
    }

    pub(crate) async fn find(&self, number: u64) -> Lookup {
        self.journal.find(transaction(number)).await.unwrap()
    }
}

#[tokio::test]
async fn any_process_applies_a_decision_exactly_once() {
    let world = World::new("any_process").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    // Leaves a single lamp.
    world.run("update stock set free = 1 where item = 'lamp'").await;
    let held = first.hold(1).await;
    first.send_heartbeat("127.0.0.1:1").await;
    second.assert_owned_elsewhere(1).await;
    let by = Some("127.0.0.1:1".to_owned());
    assert_eq!(second.find(1).await, Lookup::Held { by });
    assert_eq!(first.find(1).await, Lookup::Held { by: None });
    let promise = first.journal.promise(transaction(1), REQUEST, RECORD.into());
    let Promise::Yes(witness) = promise.await.unwrap() else {
        panic!("expected a promise")
    };
    // The vote must not be "sold out", because the other process has reserved the lamp for the same
    // transaction.
    second.assert_owned_elsewhere(1).await;
    // This redo dates from before the promise, so an abort that passes it leaves the promise intact.
    first.manager.abort(transaction(1), Some(held)).await.unwrap();
    let record = Bytes::from_static(RECORD);
    assert_eq!(second.find(1).await, Lookup::Promised { witness, record });
    for process in [&second, &first, &second] {
        process
            .manager
            .commit(transaction(1), Bytes::new())
            .await
            .unwrap();
        assert_eq!(world.lamps().await, (0, 1));
    }
    second.assert_owned_elsewhere(1).await;
    assert_eq!(first.find(1).await, Lookup::Committed { request: REQUEST });
    assert!(first.journal.sync().await.unwrap() > witness);

    // With a single lamp, the second promise succeeds only if the first abort has returned it. A late Prepare
    // is refused.
    world.run("update stock set free = 1 where item = 'lamp'").await;
    for number in 2..4 {
        assert!(matches!(first.promise(number).await, Promise::Yes(_)));
        for process in [&second, &first] {
            let aborted = process.manager.abort(transaction(number), Some(Bytes::new()));
            aborted.await.unwrap();
        }
        assert_eq!(first.find(number).await, Lookup::Nothing);
        let late = second.promise(number).await;
        assert!(
            matches!(&late, Promise::No { reason } if reason.contains("aborted")),
            "{late:?}"
        );
    }

    // After the ids were closed, only promises in doubt keep their rows.
    assert!(matches!(first.promise(4).await, Promise::Yes(_)));
    let below = transaction(5);
    first.journal.close_below(below).await.unwrap();
    assert_eq!(first.find(1).await, Lookup::Closed { below });
    assert!(matches!(second.find(4).await, Lookup::Promised { .. }));
    let rows: i64 = world
        .rows("select count(*) from unanimo_promises where transaction <> ''")
        .await[0];
    assert_eq!(rows, 1);
    second
        .manager
        .abort(transaction(4), Some(Bytes::new()))
        .await
        .unwrap();
    let closed = second.promise(3).await;
    assert!(
        matches!(&closed, Promise::No { reason } if reason.contains("closed")),
        "{closed:?}"
    );
    assert_eq!(world.lamps().await, (1, 1));
}

#[tokio::test]
async fn a_repeated_reservation_does_not_hide_that_its_transaction_is_closed() {
    let world = World::new("closed_repeat").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    world.run("update stock set free = 1 where item = 'lamp'").await;
    assert!(matches!(process.promise(1).await, Promise::Yes(_)));
    process
        .manager
        .commit(transaction(1), Bytes::new())
        .await
        .unwrap();
    let below = transaction(2);
    process.journal.close_below(below).await.unwrap();

    // The transaction has taken the last lamp, and no mark records its commit.
    process.assert_owned_elsewhere(1).await;
    world.run("update stock set free = 1 where item = 'lamp'").await;
    process.hold(1).await;
    assert_eq!(process.find(1).await, Lookup::Closed { below });
}

/// A MyISAM table counts the calls of `confirm`, because a rollback does not undo its changes.
#[tokio::test]
async fn confirm_does_not_run_again_after_another_process_has_committed() {
    let world = World::new("confirmed_once").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    world.run("create table calls (a int) engine = MyISAM").await;
    let counting = Script {
        confirm: vec!["insert into calls values ()".to_owned()],
        ..Script::default()
    };
    let promised = first.promise_operation(1, counting.bytes()).await;
    assert!(matches!(promised, Promise::Yes(_)), "{promised:?}");
    for process in [&second, &first] {
        let committed = process.manager.commit(transaction(1), Bytes::new());
        committed.await.unwrap();
    }
    assert_eq!(world.rows::<i64>("select count(*) from calls").await, [1]);
}

#[tokio::test]
async fn a_manual_commit_is_visible_to_every_process() {
    let world = World::new("settled").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    assert!(matches!(first.promise(1).await, Promise::Yes(_)));
    world.run("delete from unanimo_promises").await;
    let lost = second.manager.commit(transaction(1), Bytes::new()).await;
    assert!(lost.is_err());
    first.journal.settle(transaction(1), REQUEST).await.unwrap();
    assert_eq!(second.find(1).await, Lookup::Committed { request: REQUEST });
    second.manager.commit(transaction(1), Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn closing_does_not_wait_for_a_running_decision() {
    let world = World::new("closing_locked").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    for number in 1..3 {
        assert!(matches!(process.promise(number).await, Promise::Yes(_)));
    }
    process
        .manager
        .commit(transaction(1), Bytes::new())
        .await
        .unwrap();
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

#[tokio::test]
async fn a_lookup_finds_the_process_of_a_read_only_branch() {
    let world = World::new("looking").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    first.journal.lock(transaction(1)).await.unwrap();
    first.send_heartbeat("127.0.0.1:1").await;
    let by = Some("127.0.0.1:1".to_owned());
    assert_eq!(second.find(1).await, Lookup::Held { by });
    second.assert_owned_elsewhere(1).await;
    assert!(second.journal.lock(transaction(1)).await.is_err());
    assert!(!second.journal.unlock(transaction(1)).await.unwrap());
    assert!(first.journal.unlock(transaction(1)).await.unwrap());
    assert!(!first.journal.unlock(transaction(1)).await.unwrap());
    second.hold(1).await;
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
    let begun = first.confirm("127.0.0.1:1").await;
    let Promise::Yes(promised) = first.promise(1).await else {
        panic!("expected a promise")
    };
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
    second.confirm("127.0.0.1:2").await;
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
    // The default temporary folder may be in memory, where the server forces no writes.
    let disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let server = MariaDbServer::start(&disk.path().join("server"), &[]).unwrap();
    let world = World::at(&server.url(""), "forced").await;
    world.run("update stock set free = 1000000").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let count = async || {
        world
            .rows::<(String, u64)>("show global status like 'innodb_data_fsyncs'")
            .await[0]
            .1
    };
    let deadline = Instant::now() + 10 * TIMEOUT;
    for first in (0..).step_by(PROMISES as usize) {
        let before = count().await;
        for number in first..first + PROMISES {
            assert!(matches!(process.promise(number).await, Promise::Yes(_)));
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
    let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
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
        assert!(matches!(process.promise(number).await, Promise::Yes(_)));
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
            assert!(matches!(process.promise(number).await, Promise::Yes(_)));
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

/// A process needs this position to detect that another process's vote has overtaken its registration.
#[tokio::test]
async fn a_heartbeat_shows_the_position_of_another_process() {
    let world = World::new("overtaken").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    let heartbeat = async || first.journal.heartbeat("127.0.0.1:1").await.unwrap().witness;
    let synced = first.journal.sync().await.unwrap();
    assert_eq!(heartbeat().await, synced);
    assert!(matches!(second.promise(1).await, Promise::Yes(_)));
    assert!(heartbeat().await > synced);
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
    assert!(matches!(process.promise(1).await, Promise::Yes(_)));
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
async fn a_duplicate_of_a_promised_reservation_does_not_vote_read_only() {
    let world = World::new("idempotent_reserve").await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    assert!(matches!(first.promise(1).await, Promise::Yes(_)));
    let nothing_to_do = Script {
        only_reads: true,
        ..Script::default()
    };
    let vote = |number| second.manager.prepare(transaction(number), nothing_to_do.bytes());
    let error = vote(1).await.unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    assert_eq!(vote(2).await.unwrap(), Preparation::ReadOnly);
    // The second process also does not vote No if only the first process, which may be a later version, can
    // parse the operation.
    let unparsed = second
        .manager
        .prepare(transaction(1), "unknown kind".into())
        .await;
    let error = unparsed.unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    assert_eq!(first.find(2).await, Lookup::Nothing);
}

#[tokio::test]
async fn the_wait_for_a_connection_takes_at_most_half_of_the_operation_timeout() {
    let world = World::new("half_timeout").await;
    let mut options = world.options();
    options.connections = 1;
    let process = ReservingProcess::start_with(options, "127.0.0.1:1").await;
    process.hold(1).await;
    tokio::time::pause();
    let begun = Instant::now();
    let reason = no(&process.manager, 2, take_lamp()).await;
    assert!(reason.starts_with("busy: all database connections"), "{reason}");
    assert_eq!(begun.elapsed().as_secs(), TIMEOUT.as_secs() / 2);
}

#[tokio::test]
async fn an_address_is_listed_for_each_of_its_processes() {
    let (world, address) = (World::new("one_address").await, "127.0.0.1:1");
    let first = ReservingProcess::start(&world, address).await;
    let second = ReservingProcess::start(&world, address).await;
    // Repeated, because a stall may expire the first heartbeat.
    for _ in 0..10 {
        first.send_heartbeat(address).await;
        if second.journal.heartbeat(address).await.unwrap().addresses == [address; 2] {
            return;
        }
    }
    panic!("the duplicate is not listed");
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
    assert!(matches!(stopped.promise(1).await, Promise::Yes(_)));
    let scanned = count_scanned().await - before;
    assert!(scanned < 1000, "{scanned}");
}
