//! The layer on an sqlx pool, and the session state that a failed handler leaves.

use axum::Router;
use axum::extract::Path;
use axum::routing::post;
use http::StatusCode;
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection as _, PgConnection};
use unanimo_http::{Caller, Dialect, Idempotency, Transaction};
use unanimo_messages::{PostgresConnection, PostgresConnector};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::World;

use crate::failures::assert_deferred_refusals_are_final;
use crate::shop::{Shop, long_timeouts, order, send};

/// Places an order within a savepoint of the layer's transaction.
async fn place(mut sql: Transaction<PgConnection>, Path((number, plan)): Path<(i64, String)>) -> StatusCode {
    let mut inner = sql.begin().await.unwrap();
    let insert = sqlx::query("insert into orders values ($1)").bind(number);
    insert.execute(&mut *inner).await.unwrap();
    inner.commit().await.unwrap();
    match plan == "succeed" {
        true => StatusCode::CREATED,
        false => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_layer_runs_on_an_sqlx_pool() {
    let shop = Shop::new(World::new(Dialect::Postgres, "pools").await).await;
    let pool = PgPoolOptions::new().max_connections(1);
    let pool = pool.connect(&shop.world.url).await.unwrap();
    let process = Router::new()
        .route("/orders/{number}/{plan}", post(place))
        .layer(Idempotency::new(pool.clone(), Caller::anonymous()));
    assert_eq!(send(&process, order(1, "fail")).await.status, 500);
    assert_eq!(shop.orders().await, [0, 0]);
    let first = send(&process, order(1, "succeed")).await;
    assert_eq!(first.status, 201);
    assert_eq!(send(&process, order(1, "succeed")).await, first);
    assert_eq!(shop.orders().await, [1, 1]);
    // The layer has detached its connections from the pool.
    sqlx::query("select 1").execute(&pool).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_by_a_deferred_constraint_is_final_with_sqlx() {
    let shop = Shop::new(World::new(Dialect::Postgres, "deferred_sqlx").await).await;
    let pool = PgPoolOptions::new().connect(&shop.world.url).await.unwrap();
    let process =
        Router::new()
            .route("/orders/{number}/{plan}", post(place))
            .layer(Idempotency::with_options(
                pool,
                Caller::anonymous(),
                long_timeouts(),
            ));
    assert_deferred_refusals_are_final(&shop, &process).await;
}

/// Runs two cached statements. Unlike 0.8, sqlx 0.9 itself evicts a statement that has failed, so only the
/// second statement shows whether the layer clears the cache.
async fn read(mut sql: Transaction<PgConnection>) -> StatusCode {
    for query in ["select * from orders", "select * from orders limit 1"] {
        if sqlx::query(query).execute(&mut *sql).await.is_err() {
            return StatusCode::INTERNAL_SERVER_ERROR;
        }
    }
    StatusCode::OK
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_handler_leaves_no_outdated_statements() {
    let shop = Shop::new(World::new(Dialect::Postgres, "outdated").await).await;
    let pool = PgPoolOptions::new().connect(&shop.world.url).await.unwrap();
    let process = Router::new()
        .route("/orders/{number}/{plan}", post(read))
        .layer(Idempotency::new(pool.clone(), Caller::anonymous()));
    assert_recovers_from_migration(&shop, &process).await;
}

async fn assert_recovers_from_migration(shop: &Shop, process: &Router) {
    assert_eq!(send(process, order(1, "read")).await.status, 200);
    let mut connection = PgConnection::connect(&shop.world.url).await.unwrap();
    let migration = sqlx::query("alter table orders add column note text");
    migration.execute(&mut connection).await.unwrap();
    assert_eq!(send(process, order(2, "read")).await.status, 500);
    assert_eq!(send(process, order(2, "read")).await.status, 200);
}

/// Places an order, and ignores a failed `begin`, after which sqlx rolls back the layer's transaction.
async fn fail_to_begin(mut sql: Transaction<PgConnection>, Path(status): Path<u16>) -> StatusCode {
    let insert = sqlx::query("insert into orders values (9)");
    insert.execute(&mut *sql).await.unwrap();
    // sqlx refuses a custom statement inside a transaction.
    let custom = "begin isolation level serializable";
    assert!(sqlx::Connection::begin_with(&mut *sql, custom).await.is_err());
    StatusCode::from_u16(status).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_inner_begin_commits_nothing() {
    let shop = Shop::new(World::new(Dialect::Postgres, "failed_begin").await).await;
    let pool = PgPoolOptions::new().connect(&shop.world.url).await.unwrap();
    let process = Router::new()
        .route("/orders/1/{status}", post(fail_to_begin))
        .route("/orders/{number}/{plan}", post(place))
        .layer(Idempotency::new(pool, Caller::anonymous()));
    assert_eq!(send(&process, order(1, "500")).await.status, 500);
    // Runs on the same connection.
    assert_eq!(send(&process, order(2, "fail")).await.status, 500);
    assert_eq!(shop.orders().await, [0, 0]);
    assert_eq!(send(&process, order(1, "201")).await.status, 503);
    assert_eq!(shop.orders().await, [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_handler_leaves_no_outdated_statements_in_a_connector() {
    async fn read(sql: Transaction<PostgresConnection>) -> StatusCode {
        for query in ["select * from orders", "select * from orders limit 1"] {
            if PostgresConnection::query(&sql, query, &[]).await.is_err() {
                return StatusCode::INTERNAL_SERVER_ERROR;
            }
        }
        StatusCode::OK
    }
    let shop = Shop::new(World::new(Dialect::Postgres, "outdated_connector").await).await;
    let connector = PostgresConnector::new(&shop.world.url, None).await.unwrap();
    let process = Router::new()
        .route("/orders/{number}/{plan}", post(read))
        .layer(Idempotency::new(connector, Caller::anonymous()));
    assert_recovers_from_migration(&shop, &process).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_handler_leaves_no_temporary_table() {
    async fn create(mut sql: Transaction<Session>, Path(status): Path<u16>) -> StatusCode {
        sql.run("create temporary table work (a int)").await.unwrap();
        StatusCode::from_u16(status).unwrap()
    }
    for shop in Shop::both("temporary_table").await {
        let process = Router::new()
            .route("/orders/1/{status}", post(create))
            .layer(shop.layer(long_timeouts()));
        assert_eq!(send(&process, order(1, "500")).await.status, 500);
        assert_eq!(send(&process, order(1, "201")).await.status, 201);
    }
}
