//! Statements on MariaDB whose future is dropped before their reply, or whose results stay unread.

use futures::FutureExt as _;
use mysql_async::prelude::Queryable as _;
use unanimo_messages::{Connection as _, Dialect};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::World;

/// `begin` must detect that replies lag after the cancelled statement, or it would mistake the rollback's
/// reply for its own.
#[tokio::test]
async fn a_transaction_does_not_begin_on_a_lagging_connection() {
    let world = World::new(Dialect::MariaDb, "lagging_begin").await;
    let Session::MariaDb(mut connection) = world.connect().await else {
        unreachable!("the world is on MariaDB");
    };
    let own: &mut mysql_async::Conn = &mut connection;
    own.query_drop("start transaction").await.unwrap();
    assert!(own.query_drop("do sleep(1)").now_or_never().is_none());
    own.query_drop("rollback").await.unwrap();
    let error = connection.begin().await.unwrap_err();
    assert!(error.to_string().contains("connect again"), "{error}");
}

#[tokio::test]
async fn an_unread_error_fails_a_commit_but_not_a_rollback() {
    let world = World::new(Dialect::MariaDb, "unread_error").await;
    world.run("create table notes (number int) engine = InnoDB").await;
    let Session::MariaDb(mut connection) = world.connect().await else {
        unreachable!("the world is on MariaDB");
    };
    let failing = "insert into notes values (1); call missing()";
    connection.begin().await.unwrap();
    connection.query_iter(failing).await.unwrap();
    connection.rollback().await.unwrap();
    connection.begin().await.unwrap();
    connection.query_iter(failing).await.unwrap();
    let error = connection.commit().await.unwrap_err();
    assert!(error.to_string().contains("missing does not exist"), "{error}");
    // Would commit a transaction that is still open.
    connection.begin().await.unwrap();
    assert_eq!(world.integers("select count(*) from notes").await, [0]);
}

#[tokio::test]
async fn dropping_a_connection_ends_a_query_that_blocks_after_its_first_rows() {
    let world = World::new(Dialect::MariaDb, "blocked_result").await;
    world
        .run(&format!(
            "create table notes (seq int primary key) engine = InnoDB select seq from {}",
            unanimo_service_database::servers::numbers(50)
        ))
        .await;
    let mut holder = world.connect().await;
    holder.begin().await.unwrap();
    holder.run("delete from notes where seq = 50").await.unwrap();
    let Session::MariaDb(mut connection) = world.connect().await else {
        unreachable!("the world is on MariaDB");
    };
    // The first rows overflow the server's network buffer, so they are sent.
    connection
        .query_drop("set innodb_lock_wait_timeout = 600")
        .await
        .unwrap();
    let query = "select space(1000) from notes for update";
    connection.query_iter(query).await.unwrap();
    let running = "select count(*) from information_schema.processlist where db = database() and info like 'select space%'";
    world.wait_for(1, running).await;
    drop(connection);
    world.wait_for(0, running).await;
}
