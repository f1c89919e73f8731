//! Reservations on PostgreSQL: its errors, its guard against commits, and its cached statements.

use unanimo_participant::{ResourceError, ResourceManager as _, Settlement};

pub(crate) use crate::support::take_lamp;
use crate::support::{PUT_BACK, SELL, Script, TAKE, World, commit, no, transaction, yes};

/// A statement that fails with this `SQLSTATE` until the table exists.
pub(crate) fn fail_before(table: &str, code: &str) -> String {
    format!(
        "do $$ begin if to_regclass('{table}') is null then raise exception using errcode = '{code}'; end if; end $$"
    )
}

#[tokio::test]
async fn a_late_duplicate_prepare_reserves_nothing() {
    let world = World::new("duplicate_late").await;
    let manager = world.reserving().await;
    commit(&manager, 1, yes(&manager, 1, take_lamp()).await).await;
    let reason = no(&world.reserving().await, 1, take_lamp()).await;
    assert!(reason.contains("reserved before"), "{reason}");
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_decision_is_retried_until_it_succeeds() {
    let world = World::new("decides_again").await;
    let manager = world.reserving().await;
    let (deadlock, timeout) = (fail_before("later", "40P01"), fail_before("later", "55P03"));
    let plan = Script::of_methods([&[TAKE], &[SELL, &deadlock], &[PUT_BACK, &timeout]]).bytes();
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
    world.run("create table later (a int)").await;
    commit(&manager, 1, redo).await;
    manager.abort(transaction(2), None).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn confirm_succeeds_at_the_connection_limit() {
    let world = World::new("full_server").await;
    let role = "create role full_server login; grant usage, create on schema full_server to full_server;
                grant all on all tables in schema full_server to full_server";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "full_server@");
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let limit = "alter role full_server connection limit 0";
    world.run(limit).await;
    manager.commit(transaction(1), redo).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_decision_that_swallows_an_error_fails() {
    let world = World::new("goes_on").await;
    let manager = world.reserving().await;
    let plan = Script::of_methods([&[TAKE], &["select 1/0"], &["select 1/0"]]).ignoring_errors();
    let redo = yes(&manager, 1, plan.bytes()).await;
    let confirmed = manager.commit(transaction(1), redo).await.map(drop);
    for ended in [confirmed, manager.abort(transaction(1), None).await] {
        let error = ended.unwrap_err().to_string();
        assert!(error.contains("a statement of the operation failed"), "{error}");
    }
    assert_eq!(manager.prepared().await.unwrap(), [transaction(1)]);
}

#[tokio::test]
async fn a_confirmation_recovers_from_a_migration() {
    let world = World::new("outdated_confirm").await;
    let manager = world.reserving().await;
    let plan = Script::of_methods([&[TAKE], &["insert into sold values ('lamp') returning *"], &[]]);
    let redo = yes(&manager, 1, plan.bytes()).await;
    yes(&manager, 2, plan.bytes()).await;
    manager.commit(transaction(1), redo.clone()).await.unwrap();
    let migration = "alter table sold add column note text";
    world.run(migration).await;
    assert!(manager.commit(transaction(2), redo.clone()).await.is_err());
    manager.commit(transaction(2), redo).await.unwrap();
    assert_eq!(world.lamps().await, (18, 2));
}

#[tokio::test]
async fn a_decision_that_commits_despite_the_guard_and_then_fails_is_not_retried() {
    let world = World::new("commits_and_fails").await;
    let manager = world.reserving().await;
    let fail = "select 1/0";
    let plan = Script::of_methods([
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
    let world = World::new("rolls_back_and_fails").await;
    let manager = world.reserving().await;
    let plan = Script::of_methods([&[TAKE], &[SELL, "rollback", "select 1/0"], &[PUT_BACK]]).bytes();
    let redo = yes(&manager, 1, plan).await;
    let error = manager
        .commit(transaction(1), redo)
        .await
        .unwrap_err()
        .to_string();
    assert!(!error.contains("a promise is lost"), "{error}");
    assert!(error.contains("division by zero"), "{error}");
}
