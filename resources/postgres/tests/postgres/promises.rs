//! Prepared transactions: commit, abort and recovery.

use std::time::Duration;

use unanimo_participant::{Preparation, ResourceError, ResourceManager as _};

use crate::driver::Postgres;
use crate::interruptions::{IS_WAITING, add_slow_trigger, hold_preparing, resume_preparing};
use crate::reservations::take_lamp;
use crate::support::{Plans, World, commit, no, run, server_url, take_seat, transaction, yes};

#[tokio::test]
async fn commit_is_idempotent_across_restarts() {
    let world = World::new("commits_again").await;
    let postgres = world.start().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    assert_eq!(world.taken().await, Vec::<i32>::new());
    let again = world.start().await;
    for postgres in [&again, &again, &world.start().await] {
        commit(postgres, 1, redo.clone()).await;
        assert_eq!(world.taken().await, [1]);
    }
}

#[tokio::test]
async fn abort_releases_holds_and_is_idempotent() {
    let world = World::new("aborts").await;
    let postgres = world.start().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    for redo in [Some(redo), None] {
        postgres.abort(transaction(1), redo).await.unwrap();
        assert_eq!(world.count_prepared().await, 0);
    }
    yes(&postgres, 2, take_seat(1)).await;
    // Aborts a transaction that was prepared before a restart, and whose redo never reached the journal.
    let postgres = world.start().await;
    postgres.abort(transaction(2), None).await.unwrap();
    assert_eq!(world.count_prepared().await, 0);
}

#[tokio::test]
async fn a_promise_rolled_back_by_hand_is_reported_as_lost() {
    let world = World::new("rolled_back").await;
    let postgres = world.start().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    let query = "select gid from pg_prepared_xacts where starts_with(gid, 'unanimo/test/rolled_back/')";
    let prepared: String = world.client.query_one(query, &[]).await.unwrap().get(0);
    let by_hand = format!("rollback prepared '{prepared}'");
    world.client.batch_execute(&by_hand).await.unwrap();
    let error = postgres.commit(transaction(1), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    assert!(error.to_string().contains(&prepared), "{error}");
}

#[tokio::test]
async fn only_the_participants_own_transactions_are_listed() {
    // An underscore is a wildcard for LIKE.
    let (one, other) = (World::new("own_a").await, World::new("ownxa").await);
    let (a, b) = (one.start().await, other.start().await);
    yes(&a, 1, take_seat(1)).await;
    yes(&b, 2, take_seat(1)).await;
    let by_hand = "begin; insert into seats values (3, 'a'); prepare transaction 'by hand'";
    one.client.batch_execute(by_hand).await.unwrap();
    // `pg_prepared_xacts` lists the transactions of all databases.
    one.client
        .batch_execute("create database own_b template template0")
        .await
        .unwrap();
    let url = server_url().await;
    let url = format!("{}own_b", url.trim_end_matches("postgres"));
    let elsewhere = World::at(&url, "own_a").await;
    yes(&elsewhere.start().await, 4, take_seat(1)).await;
    assert_eq!(a.prepared().await.unwrap(), [transaction(1)]);
    assert_eq!(b.prepared().await.unwrap(), [transaction(2)]);
    one.client
        .batch_execute("rollback prepared 'by hand'")
        .await
        .unwrap();
}

#[tokio::test]
async fn without_a_free_connection_the_vote_is_busy() {
    let world = World::new("exhausted").await;
    add_slow_trigger(&world).await;
    hold_preparing(&world).await;
    let mut options = world.options();
    options.connections = 1;
    options.operation_timeout = Duration::from_secs(1);
    let postgres = world.start_with(options).await;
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

#[tokio::test]
async fn a_service_cannot_change_its_kind_of_promise_while_one_is_open() {
    let world = World::with_stock("changes_kind").await;
    let preparing = world.start().await;
    let redo = yes(&preparing, 1, take_seat(1)).await;
    let reserving = Postgres::connect_with(world.options())
        .await
        .unwrap()
        .reservation(Plans);
    let error = reserving.prepared().await.unwrap_err().to_string();
    assert!(error.contains("has left prepared transactions"), "{error}");
    commit(&world.start().await, 1, redo).await;

    let reserving = world.reserving().await;
    let redo = yes(&reserving, 2, take_lamp()).await;
    let preparing = Postgres::connect_with(world.options())
        .await
        .unwrap()
        .operation(run);
    let error = preparing.prepared().await.unwrap_err().to_string();
    assert!(error.contains("has left reservations"), "{error}");
    commit(&world.reserving().await, 2, redo).await;
    world.start().await;
}
