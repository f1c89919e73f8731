//! A service's own sqlx connections, on which sqlx counts no open transaction.

use unanimo_messages::{Connection, Dialect};

use super::world::World;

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
