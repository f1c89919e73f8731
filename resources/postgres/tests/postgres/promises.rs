//! Prepared transactions: their ids, their loss, and their connections.

use std::time::Duration;

use unanimo_participant::{Preparation, ResourceError, ResourceManager as _};

use crate::dialect::server_url;
use crate::interruptions::{IS_WAITING, add_slow_trigger, hold_preparing, resume_preparing};
use crate::support::{World, no, take_seat, transaction, yes};

#[tokio::test]
async fn a_promise_rolled_back_by_hand_is_reported_as_lost() {
    let world = World::new("rolled_back").await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    let prepared = world.roll_back_by_hand().await;
    let error = postgres.commit(transaction(1), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    assert!(error.to_string().contains(&prepared), "{error}");
}

#[tokio::test]
async fn only_the_participants_own_transactions_are_listed() {
    // An underscore is a wildcard for LIKE.
    let (one, other) = (World::new("own_a").await, World::new("ownxa").await);
    let (a, b) = (one.preparing().await, other.preparing().await);
    yes(&a, 1, take_seat(1)).await;
    yes(&b, 2, take_seat(1)).await;
    let by_hand = "begin; insert into seats values (3, 'a'); prepare transaction 'by hand'";
    one.run(by_hand).await;
    // `pg_prepared_xacts` lists the transactions of all databases.
    one.run("create database own_b template template0").await;
    let url = server_url().await;
    let url = format!("{}own_b", url.trim_end_matches("postgres"));
    let elsewhere = World::at(&url, "own_a").await;
    yes(&elsewhere.preparing().await, 4, take_seat(1)).await;
    assert_eq!(a.prepared().await.unwrap(), [transaction(1)]);
    assert_eq!(b.prepared().await.unwrap(), [transaction(2)]);
    one.run("rollback prepared 'by hand'").await;
}

#[tokio::test]
async fn without_a_free_connection_the_vote_is_busy() {
    let world = World::new("exhausted").await;
    add_slow_trigger(&world).await;
    hold_preparing(&world).await;
    let mut options = world.options();
    options.connections = 1;
    options.operation_timeout = Duration::from_secs(1);
    let postgres = world.preparing_with(options).await;
    let waiting = postgres.clone();
    let waiting = tokio::spawn(async move {
        let redo = loop {
            if let Ok(Preparation::Yes { redo }) = waiting.prepare(transaction(1), take_seat(1)).await {
                break redo;
            }
            // Aborts and retries, because the operation may exceed its one-second timeout on a busy machine.
            waiting.abort(transaction(1), None).await.unwrap();
        };
        waiting.vote(transaction(1), redo).await.unwrap()
    });
    world.wait_until(IS_WAITING).await;
    let reason = no(&postgres, 2, take_seat(2)).await;
    assert!(reason.starts_with("busy: all database connections"), "{reason}");
    resume_preparing(&world).await;
    assert!(matches!(waiting.await.unwrap(), Preparation::Yes { .. }));
}
