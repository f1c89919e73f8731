//! A service's own sqlx connections, on which sqlx's count of open transactions is zero.

use unanimo_messages::{Connection, Dialect};
use unanimo_service_database::world::World;

const EFFECT: &str = "update effects set handled = handled + 1";

/// A connection of each version of sqlx.
async fn connect(world: &World) -> (sqlx::PgConnection, sqlx08::PgConnection) {
    let new = <sqlx::PgConnection as sqlx::Connection>::connect(&world.url).await;
    let old = <sqlx08::PgConnection as sqlx08::Connection>::connect(&world.url).await;
    (new.unwrap(), old.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_statement_of_sqlx_commits_only_with_its_transaction() {
    let world = World::new(Dialect::Postgres, "sqlx_last_statement").await;
    world.expect_keys(0..1).await;
    let (new, old) = connect(&world).await;
    commit_twice(new).await;
    commit_twice(old).await;
    assert_eq!(world.integers("select handled from effects").await, [2]);
}

/// Commits an effect within a transaction, and tries another outside of it.
async fn commit_twice(mut sql: impl Connection) {
    sql.begin().await.unwrap();
    sql.commit_with(EFFECT, &[]).await.unwrap();
    assert!(sql.commit_with(EFFECT, &[]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlx_begins_its_own_transaction_after_one_of_this_crate() {
    let world = World::new(Dialect::Postgres, "sqlx_own_begin").await;
    world.expect_keys(0..1).await;
    let (mut new, mut old) = connect(&world).await;
    commit_effect(&mut new).await;
    commit_effect(&mut old).await;
    assert_eq!(world.integers("select handled from effects").await, [2]);
    drop(sqlx::Connection::begin(&mut new).await.unwrap());
    drop(sqlx08::Connection::begin(&mut old).await.unwrap());
}

async fn commit_effect(sql: &mut impl Connection) {
    assert_eq!(sql.begin_with(&[(EFFECT, &[][..])]).await.unwrap(), [1]);
    sql.commit().await.unwrap();
}
