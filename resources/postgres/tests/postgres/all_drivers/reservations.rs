//! Reservations: promises, decisions, and errors in the service's methods.

use std::time::Duration;

use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _, Settlement};
use unanimo_postgres::{PostgresOptions, Reservations};

use crate::driver::{Driver, Postgres};
use crate::support::{Plan, Plans, World, commit, no, transaction, vote, yes};

const TAKE: &str = "update stock set free = free - 1 where item = 'lamp'";
const SELL: &str = "insert into sold values ('lamp')";
const PUT_BACK: &str = "update stock set free = free + 1 where item = 'lamp'";

pub(crate) fn take_lamp() -> Bytes {
    Plan::new([&[TAKE], &[SELL], &[PUT_BACK]]).bytes()
}

/// A plan with statements for `reserve` only.
fn reserve(statements: &[&str]) -> Bytes {
    Plan::new([statements, &[], &[]]).bytes()
}

/// A statement that fails with this `SQLSTATE` until the table exists.
pub(crate) fn fail_before(table: &str, code: &str) -> String {
    format!(
        "do $$ begin if to_regclass('{table}') is null then raise exception using errcode = '{code}'; end if; end $$"
    )
}

impl World {
    /// A world with twenty lamps and a sofa.
    pub(crate) async fn with_stock(name: &str) -> Self {
        let world = Self::new(name).await;
        world.add_stock().await;
        world
    }

    pub(crate) async fn add_stock(&self) {
        let tables = "create table stock (item text primary key, free int not null check (free >= 0));
                      create table sold (item text not null);
                      insert into stock values ('lamp', 20), ('sofa', 1)";
        self.client.batch_execute(tables).await.unwrap();
    }

    /// The numbers of free lamps and of all sold items.
    pub(crate) async fn lamps(&self) -> (i32, i64) {
        let query = "select free, (select count(*) from sold) from stock where item = 'lamp'";
        let row = self.client.query_one(query, &[]).await.unwrap();
        (row.get(0), row.get(1))
    }

    /// The resource manager of a newly started service whose operations are `Plan` reservations.
    pub(crate) async fn reserving(&self) -> Reservations<Plans, Driver> {
        self.reserving_with(self.options()).await
    }

    pub(crate) async fn reserving_with(&self, options: PostgresOptions) -> Reservations<Plans, Driver> {
        let manager = Postgres::connect_with(options).await.unwrap().reservation(Plans);
        manager.prepared().await.unwrap();
        manager
    }
}

#[tokio::test]
async fn a_late_duplicate_prepare_reserves_nothing() {
    let world = World::with_stock("duplicate_late").await;
    let manager = world.reserving().await;
    commit(&manager, 1, yes(&manager, 1, take_lamp()).await).await;
    let reason = no(&world.reserving().await, 1, take_lamp()).await;
    assert!(reason.contains("reserved before"), "{reason}");
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_refused_reservation_rolls_back_and_says_whether_to_retry() {
    let world = World::with_stock("refused").await;
    let mut options = world.options();
    options.lock_timeout = Duration::from_millis(50);
    let manager = world.reserving_with(options).await;
    let lock = "begin; update stock set free = 1 where item = 'sofa'";
    world.client.batch_execute(lock).await.unwrap();
    for (statement, says) in [
        ("update stock set free = 0 where item = 'sofa'", "busy: "),
        ("insert into stock values ('lamp', 1)", "23505"),
        ("rollback", "ended its SQL transaction itself"),
        ("commit", "tried to commit its SQL transaction"),
    ] {
        let reason = no(&manager, 1, reserve(&[statement])).await;
        assert!(reason.contains(says), "{reason}");
    }
    world.client.batch_execute("rollback").await.unwrap();
    let reason = no(&manager, 1, Bytes::from_static(b"{")).await;
    assert!(reason.contains("malformed operation"), "{reason}");
    let mut read = Plan::new([&[TAKE], &[SELL], &[]]);
    read.only_reads = true;
    assert_eq!(vote(&manager, 1, read.bytes()).await, Preparation::ReadOnly);
    let mut ended = Plan::new([&["rollback"], &[], &[]]);
    ended.only_reads = true;
    let reason = no(&manager, 1, ended.bytes()).await;
    assert!(reason.contains("ended its SQL transaction itself"), "{reason}");
    assert_eq!(world.lamps().await, (20, 0));
    assert_eq!(manager.prepared().await.unwrap(), []);
    // A `reserve` that changes nothing still votes Yes, not ReadOnly.
    let redo = yes(&manager, 2, Plan::new([&[], &[SELL], &[]]).bytes()).await;
    let extended = manager.extend(transaction(2), redo.clone(), take_lamp()).await;
    assert!(
        matches!(extended.unwrap(), Preparation::NoWith(reason) if reason.contains("Postgres::operation"))
    );
    commit(&manager, 2, redo).await;
    assert_eq!(world.lamps().await, (20, 1));
}

#[tokio::test]
async fn a_decision_is_retried_until_it_succeeds() {
    let world = World::with_stock("decides_again").await;
    let manager = world.reserving().await;
    let (deadlock, timeout) = (fail_before("later", "40P01"), fail_before("later", "55P03"));
    let plan = Plan::new([&[TAKE], &[SELL, &deadlock], &[PUT_BACK, &timeout]]).bytes();
    let redo = yes(&manager, 1, plan.clone()).await;
    yes(&manager, 2, plan).await;
    for _ in 0..2 {
        let confirmed = manager.commit(transaction(1), redo.clone()).await.map(drop);
        let cancelled = manager.abort(transaction(2), None).await;
        for (ended, code) in [(confirmed, "40P01"), (cancelled, "55P03")] {
            let error = ended.unwrap_err();
            assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
            assert!(error.to_string().contains(code), "{error}");
        }
        assert_eq!(world.lamps().await, (18, 0));
    }
    world
        .client
        .batch_execute("create table later (a int)")
        .await
        .unwrap();
    commit(&manager, 1, redo).await;
    manager.abort(transaction(2), None).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn confirm_succeeds_at_the_connection_limit() {
    let world = World::with_stock("full_server").await;
    let role = "create role full_server login; grant usage, create on schema full_server to full_server;
                grant all on all tables in schema full_server to full_server";
    world.client.batch_execute(role).await.unwrap();
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "full_server@");
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let limit = "alter role full_server connection limit 0";
    world.client.batch_execute(limit).await.unwrap();
    manager.commit(transaction(1), redo).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_decision_that_swallows_an_error_fails() {
    let world = World::with_stock("goes_on").await;
    let manager = world.reserving().await;
    let mut plan = Plan::new([&[TAKE], &["select 1/0"], &["select 1/0"]]);
    for method in [&mut plan.confirm, &mut plan.cancel] {
        *method = method.clone().ignoring_errors();
    }
    let redo = yes(&manager, 1, plan.bytes()).await;
    let confirmed = manager.commit(transaction(1), redo).await.map(drop);
    for ended in [confirmed, manager.abort(transaction(1), None).await] {
        let error = ended.unwrap_err().to_string();
        assert!(error.contains("a statement of the operation failed"), "{error}");
    }
    assert_eq!(manager.prepared().await.unwrap(), [transaction(1)]);
}

#[tokio::test]
async fn a_reservation_that_cannot_be_confirmed_is_reported_as_lost() {
    let world = World::with_stock("lost").await;
    let manager = world.reserving().await;
    let deleted = yes(&manager, 1, take_lamp()).await;
    world
        .client
        .batch_execute("delete from unanimo_reservations")
        .await
        .unwrap();
    let ends_itself = Plan::new([&[TAKE], &[SELL, "rollback"], &[PUT_BACK]]).bytes();
    let ended = yes(&manager, 2, ends_itself).await;
    for (number, redo) in [(1, deleted), (2, ended)] {
        let error = manager.commit(transaction(number), redo).await.unwrap_err();
        assert!(matches!(error, ResourceError::Failed { .. }));
        assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    }
}

#[tokio::test]
async fn an_interrupted_reservation_releases_its_locks() {
    let world = World::with_stock("interrupted_reserving").await;
    let manager = world.reserving().await;
    let waits = "select exists (select from pg_stat_activity where query = 'select pg_sleep(601)')";
    let (interrupted, plan) = (manager.clone(), reserve(&[TAKE, "select pg_sleep(601)"]));
    let called = tokio::spawn(async move { interrupted.prepare(transaction(1), plan).await });
    world.wait_until(waits).await;
    called.abort();
    assert!(called.await.unwrap_err().is_cancelled());
    manager.abort(transaction(1), None).await.unwrap();
    // Succeeds only if the row is unlocked.
    yes(&manager, 2, take_lamp()).await;
    assert_eq!(world.lamps().await, (19, 0));
}

#[tokio::test]
async fn a_confirmation_recovers_from_a_migration() {
    let world = World::with_stock("outdated_confirm").await;
    let manager = world.reserving().await;
    let plan = Plan::new([&[TAKE], &["insert into sold values ('lamp') returning *"], &[]]);
    let redo = yes(&manager, 1, plan.bytes()).await;
    yes(&manager, 2, plan.bytes()).await;
    manager.commit(transaction(1), redo.clone()).await.unwrap();
    let migration = "alter table sold add column note text";
    world.client.batch_execute(migration).await.unwrap();
    assert!(manager.commit(transaction(2), redo.clone()).await.is_err());
    manager.commit(transaction(2), redo).await.unwrap();
    assert_eq!(world.lamps().await, (18, 2));
}

#[tokio::test]
async fn a_decision_that_commits_despite_the_guard_and_then_fails_is_not_retried() {
    let world = World::with_stock("commits_and_fails").await;
    let manager = world.reserving().await;
    let fail = "select 1/0";
    let plan = Plan::new([
        &[TAKE],
        &[SELL, "close all", "commit", fail],
        &[PUT_BACK, "close all", "commit", fail],
    ])
    .bytes();
    let redo = yes(&manager, 1, plan.clone()).await;
    yes(&manager, 2, plan).await;
    let confirmed = manager.commit(transaction(1), redo.clone()).await.map(drop);
    for ended in [confirmed, manager.abort(transaction(2), None).await] {
        let error = ended.unwrap_err().to_string();
        assert!(error.starts_with("a promise is lost"), "{error}");
        assert!(error.contains("division by zero"), "{error}");
    }
    assert_eq!(world.lamps().await, (19, 1));

    // An operator finds both decisions applied, and settles them. A mark survives even a mistaken abort.
    for (number, settlement) in [
        (1, Settlement::Commit),
        (2, Settlement::Abort),
        (1, Settlement::Abort),
        (3, Settlement::Commit),
    ] {
        manager.settle(transaction(number), settlement).await.unwrap();
    }
    let restarted = world.reserving().await;
    assert_eq!(restarted.prepared().await.unwrap(), []);
    commit(&restarted, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_decision_that_rolls_back_and_then_fails_is_retried() {
    let world = World::with_stock("rolls_back_and_fails").await;
    let manager = world.reserving().await;
    let plan = Plan::new([&[TAKE], &[SELL, "rollback", "select 1/0"], &[PUT_BACK]]).bytes();
    let redo = yes(&manager, 1, plan).await;
    let error = manager
        .commit(transaction(1), redo)
        .await
        .unwrap_err()
        .to_string();
    assert!(!error.contains("a promise is lost"), "{error}");
    assert!(error.contains("division by zero"), "{error}");
}
