//! XA transactions: promises, decisions, and errors in the service's operations.

use std::sync::mpsc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{Sql, Vote};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};

use crate::dialect::{open, open_preparing};
use crate::support::{
    SELL, Script, TIMEOUT, World, abort, by_flavor, commit, connect_preparing, no, start_server, take_lamp,
    transaction, vote, yes,
};

#[tokio::test]
async fn more_promises_than_connections_are_kept_and_committed() {
    let world = World::new("xa_many").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (3, 1);
    let manager = world.preparing_with(options).await;
    let sell = Script::new(&[SELL]).bytes();
    let promises = join_all((0..20).map(|number| yes(&manager, number, sell.clone())));
    let promises = tokio::time::timeout(TIMEOUT, promises)
        .await
        .expect("prepared branches occupy no connection");
    assert_eq!(manager.prepared().await.unwrap().len(), 20);
    let commits = promises
        .into_iter()
        .zip(0..)
        .map(|(redo, number)| commit(&manager, number, redo));
    join_all(commits).await;
    assert_eq!(world.lamps().await, (20, 20));
}

/// The server detaches a branch from its closed connection in two steps. An `XA ROLLBACK` between them would
/// return OK without an effect, and leave the row locked. This is rare, but more likely on a busy server.
#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_branch_can_be_aborted_right_after_its_connection_is_closed() {
    let end_many = async |name: String| {
        let world = World::new(&name).await;
        let mut options = world.options();
        (options.connections, options.lock_timeout) = (1, Duration::ZERO);
        let manager = world.preparing_with(options).await;
        for number in 0..100 {
            yes(&manager, number, take_lamp()).await;
            abort(&manager, number, None).await;
        }
    };
    join_all((0..6).map(|number| end_many(format!("xa_gives_away_{number}")))).await;
}

/// An abort normally finds the interrupted connection by its named lock, but this operation has released that
/// lock. So the abort has to wait until the server notices that the client is gone, which takes up to a
/// second.
#[tokio::test]
async fn an_abort_waits_until_an_interrupted_connection_is_closed() {
    let world = World::new("xa_interrupted").await;
    let mut options = world.options();
    options.lock_timeout = Duration::ZERO;
    let manager = world.preparing_with(options).await;
    let wait = "do get_lock('xa_interrupted', 600)";
    let mut other = world.connect().await;
    other.query_drop(wait).await.unwrap();
    let take = "update stock set free = free - 1 where item = 'lamp'";
    let script = Script::new(&[take, "do release_all_locks()", wait]).bytes();
    let interrupted = manager.clone();
    let called = tokio::spawn(async move { interrupted.prepare(transaction(1), script).await });
    let waits = "select count(*) from information_schema.processlist where db = 'xa_interrupted' and state = 'User lock'";
    world.wait_until(waits).await;
    called.abort();
    assert!(called.await.unwrap_err().is_cancelled());
    manager.abort(transaction(1), None).await.unwrap();
    // Succeeds only if the row is unlocked.
    yes(&manager, 2, take_lamp()).await;
}

#[tokio::test]
async fn an_operation_cannot_end_its_transaction_itself() {
    let world = World::new("xa_ends_itself").await;
    let manager = world.preparing().await;
    // The server refuses these statements in an XA transaction.
    for statement in ["commit", "create table other (a int)"] {
        let reason = no(&manager, 1, Script::new(&[SELL, statement]).bytes()).await;
        assert!(reason.contains("XAER_RMFAIL"), "{reason}");
    }
    assert_eq!(world.lamps().await, (20, 0));
    assert_eq!(manager.prepared().await.unwrap(), []);
    yes(&manager, 9, take_lamp()).await;
}

#[tokio::test]
async fn an_operation_cannot_leak_its_transaction() {
    let world = World::new("xa_keeps_it").await;
    let (sender, kept) = mpsc::channel();
    let manager = open_preparing(world.options()).await;
    let manager = manager.operation_bytes(move |mut sql: Sql, _| {
        let sender = sender.clone();
        async move {
            sql.query_drop(SELL).await?;
            sender.send(sql)?;
            Ok(Vote::Yes)
        }
    });
    let reason = no(&manager, 1, Bytes::new()).await;
    assert!(reason.contains("has kept its SQL transaction"), "{reason}");
    // A connection that an operation has kept is closed.
    let mut sql = kept.recv().unwrap();
    assert!(sql.query_drop("select 1").await.is_err());
    assert_eq!(world.lamps().await, (20, 0));
}

#[tokio::test]
async fn a_read_only_branch_is_not_prepared_and_later_operations_extend_a_branch() {
    let world = World::new("xa_reads").await;
    let manager = world.preparing().await;
    let mut read = Script::new(&["select * from stock"]);
    read.only_reads = true;
    assert_eq!(vote(&manager, 1, read.bytes()).await, Preparation::ReadOnly);
    let prepared = manager.prepare(transaction(2), take_lamp()).await.unwrap();
    let Preparation::Yes { redo } = prepared else {
        panic!("{prepared:?}")
    };
    let extended = manager.extend(transaction(2), redo.clone(), read.bytes()).await;
    assert_eq!(extended.unwrap(), Preparation::ReadOnly);
    let extended = manager.extend(transaction(2), redo.clone(), take_lamp()).await;
    assert!(matches!(extended.unwrap(), Preparation::Yes { .. }));
    assert!(matches!(
        manager.vote(transaction(2), redo.clone()).await.unwrap(),
        Preparation::Yes { .. }
    ));
    commit(&manager, 2, redo).await;
    assert_eq!(world.lamps().await, (18, 0));
}

#[tokio::test]
async fn a_branch_rolled_back_by_hand_is_reported_as_lost() {
    let mut server = start_server(&[]);
    let world = World::at(&server.url(""), "xa_by_hand").await;
    let redo = yes(&world.preparing().await, 1, take_lamp()).await;
    // The restart detaches the branch from its connection. During a detach a rollback succeeds without
    // effect.
    server.restart().unwrap();
    let manager = world.preparing().await;
    world
        .run(&format!("xa rollback {}", world.xa_ids().await[0]))
        .await;
    let error = manager.commit(transaction(1), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().contains("nor its mark"), "{error}");
}

#[tokio::test]
async fn only_the_participants_own_branches_are_listed() {
    let (one, other) = (World::new("own_a").await, World::new("own_b").await);
    let (a, b) = (one.preparing().await, other.preparing().await);
    yes(&a, 1, take_lamp()).await;
    yes(&b, 2, take_lamp()).await;
    let by_hand =
        "xa start 'by hand'; insert into sold values ('sofa'); xa end 'by hand'; xa prepare 'by hand'";
    one.run(by_hand).await;
    // `XA RECOVER` lists the branches of all databases.
    let copy = World::new("own_copy").await;
    let mut options = copy.options();
    options.participant = "own_a".parse().unwrap();
    yes(&copy.preparing_with(options).await, 3, take_lamp()).await;
    assert_eq!(a.prepared().await.unwrap(), [transaction(1)]);
    assert_eq!(b.prepared().await.unwrap(), [transaction(2)]);
}

#[tokio::test]
async fn the_wait_for_a_connection_ends_at_the_operations_deadline() {
    let world = World::new("xa_pool_deadline").await;
    let mut options = world.options();
    options.connections = 1;
    let manager = connect_preparing(options).await;
    let mut first = Box::pin(manager.prepare(transaction(1), take_lamp()));
    let mut second = Box::pin(manager.prepare(transaction(2), take_lamp()));
    // Both set their deadline, and wait for the takeover from earlier runs before they reach the pool.
    assert!(first.as_mut().now_or_never().is_none());
    assert!(second.as_mut().now_or_never().is_none());
    // The open branch keeps the only connection.
    assert!(matches!(first.await.unwrap(), Preparation::Yes { .. }));
    tokio::time::pause();
    tokio::time::advance(TIMEOUT).await;
    let ended = tokio::time::timeout(Duration::from_secs(1), second).await;
    let refused = ended.expect("the deadline has passed").unwrap();
    assert!(
        matches!(&refused, Preparation::NoWith(reason) if reason.contains("connections are in use")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn ddl_waits_for_a_promise_whose_connection_is_closed() {
    let world = World::new("xa_migrated").await;
    let redo = yes(&world.preparing().await, 1, Script::new(&[SELL]).bytes()).await;
    let (restarted, mut administrator) = (world.preparing().await, world.connect().await);
    let no_wait = "set lock_wait_timeout = 0, innodb_lock_wait_timeout = 0";
    administrator.query_drop(no_wait).await.unwrap();
    let rebuild = "alter table sold force, algorithm = copy";
    for ddl in [rebuild, "rename table sold to sales"] {
        let error = administrator.query_drop(ddl).await.unwrap_err();
        assert!(error.to_string().contains("Lock wait timeout"), "{ddl}: {error}");
    }
    commit(&restarted, 1, redo).await;
    world.run(rebuild).await;
    assert_eq!(world.lamps().await, (20, 1));
}

#[tokio::test]
async fn xa_needs_the_privilege_to_list_branches_and_reservations_do_not() {
    let world = World::new("xa_privilege").await;
    world
        .run("create user xa_privilege; grant all on xa_privilege.* to xa_privilege")
        .await;
    let mut options = world.options();
    options.url = options.url.replace("root@", "xa_privilege@");
    let reserving = world.reserving_with(options.clone()).await;
    commit(&reserving, 1, yes(&reserving, 1, take_lamp()).await).await;
    let connect = || open(options.clone());
    let refusal = connect().await.xa().await.err();
    assert_eq!(refusal.is_some(), by_flavor(false, true), "{refusal:?}");
    if let Some(error) = refusal {
        world.run(error.to_string().split_once('\n').unwrap().1).await;
    }
    let xa = world.preparing_with(options.clone()).await;
    commit(&xa, 2, yes(&xa, 2, take_lamp()).await).await;
    assert_eq!(world.lamps().await, (18, 1));
}

/// MySQL compares the names of locks without regard to case, and a start kills the holders of the
/// participant's locks.
#[tokio::test]
async fn a_start_spares_the_participant_of_a_database_whose_name_differs_in_case() {
    let (lower, upper) = (World::new("folded").await, World::new("FOLDED").await);
    let running = lower.preparing().await;
    let Ok(Preparation::Yes { redo }) = running.prepare(transaction(1), take_lamp()).await else {
        panic!("expected a Yes")
    };
    let mut options = lower.options();
    options.url.clone_from(&upper.url);
    let (_started, voted) = (
        lower.preparing_with(options).await,
        running.vote(transaction(1), redo).await,
    );
    assert!(matches!(voted, Ok(Preparation::Yes { .. })), "{voted:?}");
}
