//! Crashes of the database server.

use std::time::Instant;

use unanimo_harness::MariaDbServer;
use unanimo_mariadb::Vote;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_participant::{ResourceManager, Settlement};

use crate::per_database::reserving_processes::ReservingProcess;
use crate::suite::holds::{HOUR, id};
use crate::support::{Script, TIMEOUT, World, abort, commit, start_server, take_lamp, transaction, yes};

/// After a restart the server assigns connection ids from 1 again.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_succeeds_after_its_connection_id_is_reused() {
    let mut server = start_server(&[]);
    let world = World::at(&server.url(""), "numbers").await;
    let xa = world.preparing().await;
    let redo = yes(&xa, 1, take_lamp()).await;
    server.kill().unwrap();
    server.restart().unwrap();
    let mut others = Vec::new();
    for _ in 0..60 {
        others.push(world.connect().await);
    }
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = xa.commit(transaction(1), redo.clone()).await {
        assert!(Instant::now() < deadline, "{error}");
    }
    assert_eq!(world.lamps().await, (19, 0));
}

/// A crash of the server releases the locks on rows that were locked but not changed. So an operation has to
/// change each row that its Yes depends on.
#[tokio::test(flavor = "multi_thread")]
async fn rows_that_are_only_locked_are_free_after_a_crash() {
    let mut server = start_server(&[]);
    let world = World::at(&server.url(""), "locked").await;
    let lock = "select * from stock where item = 'lamp' for update";
    let change = "update stock set free = 7 where item = 'sofa'";
    yes(&world.preparing().await, 1, Script::new(&[lock, change]).bytes()).await;
    let is_free = async |item: &str| {
        let mut connection = world.connect().await;
        let set = format!(
            "set innodb_lock_wait_timeout = 0; update stock set free = free - 1 where item = '{item}'"
        );
        connection.query_drop(set).await.is_ok()
    };
    assert_eq!((is_free("lamp").await, is_free("sofa").await), (false, false));
    server.kill().unwrap();
    server.restart().unwrap();
    assert_eq!((is_free("lamp").await, is_free("sofa").await), (true, false));
}

pub(crate) fn start_unflushed(name: &str) -> MariaDbServer {
    MariaDbServer::start_without_background_flush(env!("CARGO_TARGET_TMPDIR").as_ref(), name).unwrap()
}

/// Wraps a statement so that its commit is visible, but not durable.
fn unflushed(statement: &str) -> String {
    let set = "set global innodb_flush_log_at_trx_commit =";
    format!("{set} 0; {statement}; {set} 1")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_survives_a_crash_of_the_server() {
    let mut server = start_unflushed("aborted");
    let world = World::at(&server.url(""), "aborted").await;
    for is_detached in [false, true] {
        let mut xa = world.preparing().await;
        // Aborts another branch first: a run's first flush inserts a dummy mark, whereas later flushes update
        // it.
        let earlier = yes(&xa, 2, take_lamp()).await;
        abort(&xa, 2, Some(earlier)).await;
        let redo = yes(&xa, 1, take_lamp()).await;
        if is_detached {
            xa = world.preparing().await;
        }
        abort(&xa, 1, Some(redo)).await;
        server.kill().unwrap();
        server.restart().unwrap();
        assert_eq!(
            world.preparing().await.prepared().await.unwrap(),
            [],
            "{is_detached}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_cancel_makes_the_first_one_durable() {
    let mut server = start_unflushed("cancelled");
    let world = World::at(&server.url(""), "cancelled").await;
    for is_by_hand in [false, true] {
        let reserving = world.reserving().await;
        let redo = yes(&reserving, 1, take_lamp()).await;
        world.run(&unflushed("delete from unanimo_branches")).await;
        match is_by_hand {
            true => reserving.settle(transaction(1), Settlement::Abort).await.unwrap(),
            false => abort(&reserving, 1, Some(redo)).await,
        }
        server.restart().unwrap();
        assert_eq!(
            world.reserving().await.prepared().await.unwrap(),
            [],
            "{is_by_hand}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_makes_the_rollbacks_of_the_previous_run_durable() {
    let mut server = start_unflushed("rolled_back");
    let world = World::at(&server.url(""), "rolled_back").await;
    yes(&world.preparing().await, 1, take_lamp()).await;
    // The restart detaches the branch from its connection.
    server.restart().unwrap();
    let (next, mut connection) = (world.preparing().await, world.connect().await);
    let branch = &world.xa_ids().await[0];
    // Simulates a run that died before it could flush its rollback.
    connection
        .query_drop(format!("xa rollback {branch}"))
        .await
        .unwrap();
    assert_eq!(next.prepared().await.unwrap(), []);
    server.restart().unwrap();
    assert_eq!(world.preparing().await.prepared().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_release_makes_the_first_one_durable() {
    let mut server = start_unflushed("released");
    let world = World::at(&server.url(""), "released").await;
    let (holds, cart) = (world.reserving().await.holds().await.unwrap(), id("cart"));
    assert_eq!(holds.hold(&cart, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    world.run(&unflushed("delete from unanimo_holds")).await;
    assert!(holds.release(&cart).await.unwrap());
    server.restart().unwrap();
    let left: Vec<String> = world
        .connect()
        .await
        .query("select hold from unanimo_holds")
        .await
        .unwrap();
    assert_eq!(left, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sync_of_the_shared_journal_makes_earlier_commits_durable() {
    let mut server = start_unflushed("synced");
    let world = World::at(&server.url(""), "synced").await;
    let journal = ReservingProcess::start_silently(world.options(), "127.0.0.1:1")
        .await
        .journal;
    world.run(&unflushed("insert into sold values ('lamp')")).await;
    journal.sync().await.unwrap();
    server.restart().unwrap();
    assert_eq!(world.lamps().await, (20, 1));
}

/// Kills the server after each step, because any later commit would flush the earlier ones.
async fn assert_each_step_is_durable<M: ResourceManager>(
    server: &mut MariaDbServer,
    start: impl AsyncFn() -> M,
) {
    let redo = yes(&start().await, 1, take_lamp()).await;
    server.restart().unwrap();
    assert_eq!(start().await.prepared().await.unwrap().len(), 1);
    commit(&start().await, 1, redo).await;
    server.restart().unwrap();
    let manager = start().await;
    assert_eq!(manager.prepared().await.unwrap().len(), 0);
    // Covers the fast path: a run commits its own promise with different statements than a later run would
    // use.
    commit(&manager, 2, yes(&manager, 2, take_lamp()).await).await;
    server.restart().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn promises_and_commits_are_durable_when_they_are_reported() {
    let mut server = start_unflushed("reported");
    let reserved = World::at(&server.url(""), "reserved").await;
    let prepared = World::at(&server.url(""), "prepared").await;
    assert_each_step_is_durable(&mut server, async || reserved.reserving().await).await;
    assert_each_step_is_durable(&mut server, async || prepared.preparing().await).await;
    assert_eq!(
        [reserved.lamps().await, prepared.lamps().await],
        [(18, 2), (18, 0)]
    );
}
