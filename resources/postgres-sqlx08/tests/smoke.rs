//! An operation of sqlx 0.8 is committed, aborted and refused on a real server. The feature `full-suite` adds
//! the tests that every driver has to pass.

#![allow(clippy::unwrap_used, missing_docs)]

use sqlx::Connection as _;
use unanimo_core::{Timestamp, TransactionId};
use unanimo_harness::{PATIENCE, PostgresServer, fresh_folder};
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceManager as _};
use unanimo_postgres_sqlx08::{BoxError, PgConnection, Postgres, PostgresOptions, Vote};

async fn take_seat(sql: &mut PgConnection, seat: i32) -> Result<Vote, BoxError> {
    sqlx::query("insert into seats values ($1)")
        .bind(seat)
        .execute(sql)
        .await?;
    Ok(Vote::Yes)
}

fn transaction(number: u128) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1_700_000_000_000), number)
}

async fn vote(postgres: &Postgres, number: u128, seat: i32) -> Preparation {
    let operation = Bytes::from(seat.to_string());
    match postgres.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } => postgres.vote(transaction(number), redo).await.unwrap(),
        refused => refused,
    }
}

async fn yes(postgres: &Postgres, number: u128, seat: i32) -> Bytes {
    match vote(postgres, number, seat).await {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

async fn taken(sql: &mut PgConnection) -> Vec<i32> {
    let seats = sqlx::query_scalar("select seat from seats order by seat");
    seats.fetch_all(sql).await.unwrap()
}

#[tokio::test]
async fn only_a_committed_operation_takes_effect() {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "20")]).unwrap();
    let url = server.url("postgres");
    let mut own = PgConnection::connect(&url).await.unwrap();
    let create = sqlx::query("create table seats (seat int primary key)");
    create.execute(&mut own).await.unwrap();

    let (cluster, name) = ("test".parse().unwrap(), "seats".parse().unwrap());
    let mut participant = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
    participant.in_flight = 20;
    let mut options = PostgresOptions::new(format!("{url}?connect_timeout=60"), &participant);
    (options.operation_timeout, options.lock_timeout) = (PATIENCE, PATIENCE);
    // The test plays the participant, so no sweep has to compare their promises.
    options.sweep_pause = 100 * PATIENCE;
    let postgres = Postgres::connect_with(options)
        .await
        .unwrap()
        .operation(take_seat);
    assert!(postgres.prepared().await.unwrap().is_empty());

    let (committed, aborted) = (yes(&postgres, 1, 11).await, yes(&postgres, 2, 12).await);
    assert!(taken(&mut own).await.is_empty());
    postgres.commit(transaction(1), committed).await.unwrap();
    postgres.abort(transaction(2), Some(aborted)).await.unwrap();
    assert_eq!(taken(&mut own).await, [11]);

    // The adapter has to find the server's SQLSTATE in an error of this version of sqlx.
    let duplicate = vote(&postgres, 3, 11).await;
    assert!(
        matches!(&duplicate, Preparation::NoWith(reason) if reason.contains("23505")),
        "{duplicate:?}"
    );

    let redo = yes(&postgres, 4, 12).await;
    postgres.commit(transaction(4), redo).await.unwrap();
    assert_eq!(taken(&mut own).await, [11, 12]);
}
