//! Reservations: promises, decisions, and errors in the service's methods.

use std::time::Duration;

use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};

use super::support::{
    LOCK_SOFAS, PUT_BACK, RowLock, SELL, Script, TAKE, World, commit, no, operation, plan, take_lamp,
    transaction, vote, yes,
};
use crate::dialect::{
    DUPLICATE_KEY, LOCK_TIMEOUT, LONG_SLEEP, PREPARING_CONSTRUCTOR, RESERVATIONS, raise, sessions_running,
};

#[tokio::test]
async fn a_reservation_is_confirmed_or_cancelled_once() {
    let world = World::new("reserves").await;
    let first = world.reserving().await;
    let redo = yes(&first, 1, take_lamp()).await;
    yes(&first, 2, take_lamp()).await;
    assert_eq!(world.lamps().await, (18, 0));
    let second = world.reserving().await;
    assert_eq!(second.prepared().await.unwrap(), [transaction(1), transaction(2)]);
    // The first run commits last. It still has the operations in memory, and does not know that later runs
    // have ended the reservations.
    for manager in [&second, &second, &world.reserving().await, &first] {
        commit(manager, 1, redo.clone()).await;
        manager.abort(transaction(2), None).await.unwrap();
        // The abort of an unknown transaction succeeds.
        manager.abort(transaction(3), None).await.unwrap();
        assert_eq!(world.lamps().await, (19, 1));
        assert_eq!(manager.prepared().await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_failed_confirmation_is_retried_until_it_succeeds() {
    let world = World::new("confirms_again").await;
    let manager = world.reserving().await;
    let confirm = [SELL, "insert into later values (1)"];
    let redo = yes(&manager, 1, plan([&[TAKE], &confirm, &[]])).await;
    for _ in 0..2 {
        let error = manager.commit(transaction(1), redo.clone()).await.unwrap_err();
        assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
        assert!(error.to_string().contains("later"), "{error}");
        assert_eq!(world.lamps().await, (19, 0));
    }
    world.run("create table later (a int)").await;
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_refused_reservation_rolls_back_and_says_whether_to_retry() {
    let world = World::new("refused").await;
    let mut options = world.options();
    options.lock_timeout = Duration::from_millis(50);
    let manager = world.reserving_with(options).await;
    let sofas = RowLock::take(&world, LOCK_SOFAS).await;
    for (statement, is_busy, says) in [
        (LOCK_SOFAS, true, LOCK_TIMEOUT),
        (&raise("sold out"), false, "sold out"),
        ("insert into stock values ('lamp', 1)", false, DUPLICATE_KEY),
        ("rollback", false, "ended its SQL transaction itself"),
    ] {
        let reason = no(&manager, 1, operation(&[SELL, statement])).await;
        assert_eq!(reason.starts_with("busy:"), is_busy, "{reason}");
        assert!(reason.contains(says), "{reason}");
    }
    sofas.release().await;
    let reason = no(&manager, 1, Bytes::from_static(b"{")).await;
    assert!(reason.contains("malformed operation"), "{reason}");
    let read = Script::of_methods([&[TAKE, SELL], &[SELL], &[]]).read_only();
    assert_eq!(vote(&manager, 1, read.bytes()).await, Preparation::ReadOnly);
    let reason = no(&manager, 1, Script::new(&["rollback"]).read_only().bytes()).await;
    assert!(reason.contains("ended its SQL transaction itself"), "{reason}");
    assert_eq!(world.lamps().await, (20, 0));
    assert_eq!(manager.prepared().await.unwrap(), []);
}

#[tokio::test]
async fn a_second_operation_is_refused_with_a_hint_to_use_prepared_transactions() {
    let world = World::new("one_operation").await;
    let manager = world.reserving().await;
    // A `reserve` that changes nothing still votes Yes, not ReadOnly.
    let redo = yes(&manager, 1, plan([&[], &[SELL], &[]])).await;
    let extended = manager.extend(transaction(1), redo.clone(), take_lamp()).await;
    let has_hint =
        matches!(&extended, Ok(Preparation::NoWith(reason)) if reason.contains(PREPARING_CONSTRUCTOR));
    assert!(has_hint, "{extended:?}");
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (20, 1));
}

#[tokio::test]
async fn a_reservation_that_cannot_be_confirmed_is_reported_as_lost() {
    let world = World::new("lost").await;
    let manager = world.reserving().await;
    let assert_lost = async |number, redo| {
        let error = manager.commit(transaction(number), redo).await.unwrap_err();
        assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
        assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    };
    let deleted = yes(&manager, 1, take_lamp()).await;
    world.run(&format!("delete from {RESERVATIONS}")).await;
    assert_lost(1, deleted).await;
    assert_eq!(world.lamps().await, (19, 0), "a lost reservation was confirmed");
    assert_eq!(manager.prepared().await.unwrap(), []);
    let ends_itself = plan([&[TAKE], &[SELL, "rollback"], &[PUT_BACK]]);
    assert_lost(2, yes(&manager, 2, ends_itself).await).await;
}

#[tokio::test]
async fn an_interrupted_call_is_killed_on_the_server() {
    let world = World::new("interrupted_call").await;
    let (manager, sleep) = (world.reserving().await, world.tag(LONG_SLEEP));
    let sleepers = format!("select count(*) from {}", sessions_running(&sleep));
    #[allow(clippy::async_yields_async, reason = "the caller aborts the task")]
    let start_call = async |number, operation| {
        let manager = manager.clone();
        let called = tokio::spawn(async move { manager.prepare(transaction(number), operation).await });
        world.wait_until(&format!("select ({sleepers}) = 1")).await;
        called
    };
    let called = start_call(1, operation(&[TAKE, &sleep])).await;
    called.abort();
    assert!(called.await.unwrap_err().is_cancelled());
    manager.abort(transaction(1), None).await.unwrap();
    assert_eq!(world.number(&sleepers).await, 0);
    // Succeeds only if the row is unlocked.
    yes(&manager, 2, take_lamp()).await;
    assert_eq!(world.lamps().await, (19, 0));

    // Calls of an earlier run are killed as well.
    let called = start_call(3, operation(&[&sleep])).await;
    world.reserving().await;
    assert_eq!(world.number(&sleepers).await, 0);
    assert!(called.await.unwrap().is_err());
}
