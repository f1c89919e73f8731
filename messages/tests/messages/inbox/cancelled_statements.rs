//! Statements on MariaDB whose future is dropped before their reply.

use futures::FutureExt as _;
use mysql_async::prelude::Queryable as _;
use unanimo_messages::{Connection as _, Dialect};

use super::session::Session;
use super::world::World;

/// `begin` must detect that replies lag after the cancelled statement, or it would mistake the rollback's reply for its own.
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
