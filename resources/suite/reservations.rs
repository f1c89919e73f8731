//! Reservations: promises, and their decisions.

use unanimo_participant::{ResourceError, ResourceManager as _};

use super::holds::take;
use crate::dialect::plan;
use crate::support::{World, commit, transaction, yes};

#[tokio::test]
async fn a_reservation_is_confirmed_or_cancelled_once() {
    let world = World::with_stock("reserves").await;
    let first = world.reserving().await;
    let redo = yes(&first, 1, take("lamp")).await;
    yes(&first, 2, take("lamp")).await;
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
    let world = World::with_stock("confirms_again").await;
    let manager = world.reserving().await;
    let reserve = ["update stock set free = free - 1 where item = 'lamp'"];
    let confirm = ["insert into sold values ('lamp')", "insert into later values (1)"];
    let redo = yes(&manager, 1, plan([&reserve, &confirm, &[]])).await;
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
