//! Transactions of sqlx within the branch's transaction.

use sqlx::Connection as _;
use unanimo_participant::{Bytes, Preparation, ResourceManager as _};
use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, execute};
use crate::support::{World, transaction, yes};

async fn take_seats(sql: &mut Connection, _: Bytes) -> Result<Vote, BoxError> {
    let mut inner = sql.begin().await?;
    execute(&mut inner, "insert into seats values (1, 'a')").await?;
    inner.commit().await?;
    let mut inner = sql.begin().await?;
    execute(&mut inner, "insert into seats values (2, 'a')").await?;
    inner.rollback().await?;
    // sqlx rolls back a dropped transaction with the next statement.
    let mut inner = sql.begin().await?;
    execute(&mut inner, "insert into seats values (3, 'a')").await?;
    drop(inner);
    Ok(Vote::Yes)
}

#[tokio::test]
async fn inner_transactions_are_savepoints() {
    let world = World::new("savepoints").await;
    let mut options = world.options();
    // A single connection, so that both transactions use it.
    options.connections = 1;
    let postgres = world.preparing_with(options).await.operation_bytes(take_seats);
    yes(&postgres, 1, Bytes::new()).await;
    assert_eq!(world.taken().await, Vec::<i32>::new());
    postgres.abort(transaction(1), None).await.unwrap();
    let redo = yes(&postgres, 2, Bytes::new()).await;
    postgres.commit(transaction(2), redo).await.unwrap();
    assert_eq!(world.taken().await, [1]);
}

async fn fail_to_begin_or_take_seats(sql: &mut Connection, operation: Bytes) -> Result<Vote, BoxError> {
    if !operation.is_empty() {
        // The server refuses the next savepoint.
        assert!(execute(sql, "select 1/0").await.is_err());
    }
    take_seats(sql, operation).await
}

#[tokio::test]
async fn inner_transactions_are_savepoints_after_a_failed_begin() {
    let world = World::new("failed_begin").await;
    let mut options = world.options();
    options.connections = 1;
    let postgres = world
        .preparing_with(options)
        .await
        .operation_bytes(fail_to_begin_or_take_seats);
    // sqlx 0.9 then rolls back to the missing savepoint, which makes the library's own rollback fail.
    let failed = postgres
        .prepare(transaction(1), Bytes::from_static(b"fail"))
        .await;
    assert!(!matches!(failed, Ok(Preparation::Yes { .. })), "{failed:?}");
    yes(&postgres, 2, Bytes::new()).await;
    assert_eq!(world.taken().await, Vec::<i32>::new());
}
