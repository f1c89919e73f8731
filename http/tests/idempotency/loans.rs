//! The transaction that the layer lends is safe from ordinary mistakes, and the layer refuses an unsafe
//! server.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use unanimo_harness::Log;
use unanimo_harness::mistakes::{MOVES, endings, serve_tenant, set_up};
use unanimo_http::{Dialect, IdempotencyOptions, Transaction};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::World;

use crate::shop::{Shop, long_timeouts, order, send};

const ROUTE: &str = "/orders/{number}/{plan}";

fn one_connection() -> IdempotencyOptions {
    IdempotencyOptions {
        connections: 1,
        ..long_timeouts()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_ends_its_transaction_never_succeeds_and_never_pays_twice() {
    for shop in Shop::both("endings").await {
        shop.world.run(&set_up(shop.world.dialect, "endings")).await;
        let mut expected = 0;
        for (number, ending) in (0..).zip(endings(shop.world.dialect)) {
            let ending = Arc::new(ending);
            let mistake = Arc::clone(&ending);
            let handler = async move |mut sql: Transaction<Session>| mistake.run(&mut *sql).await;
            let process = Router::new()
                .route(ROUTE, post(handler))
                .layer(shop.layer(one_connection()));
            for _ in 0..3 {
                let answer = send(&process, order(number, "any")).await;
                let status = if ending.commits { 500 } else { 503 };
                assert_eq!(answer.status, status, "{:?}: {answer:?}", ending.statements);
            }
            expected += i64::from(ending.commits);
            assert_eq!(
                shop.world.integers(MOVES).await,
                [expected],
                "{:?}",
                ending.statements
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_finds_a_fresh_session() {
    for shop in Shop::both("tenants").await {
        shop.world.run(&set_up(shop.world.dialect, "tenants")).await;
        let handler = async |mut sql: Transaction<Session>| serve_tenant(&mut *sql, "tenants").await;
        let process = Router::new()
            .route(ROUTE, post(handler))
            .layer(shop.layer(one_connection()));
        let first = send(&process, order(1, "any")).await;
        assert_eq!(first.status, 200, "{first:?}");
        assert_eq!(send(&process, order(2, "any")).await, first);
        assert_eq!(shop.world.integers(MOVES).await, [2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_handler_runs_beside_a_table_that_keeps_aborted_rows() {
    Log::of_process();
    let shop = Shop::new(World::new(Dialect::MariaDb, "engines").await).await;
    let process = shop.start(long_timeouts());
    shop.world.run("alter table orders engine = MyISAM").await;
    assert_eq!(send(&process, order(1, "fail")).await.status, 503);
    assert_eq!(shop.orders().await, [0, 0]);
    assert!(Log::of_process().count(&["alter table orders engine = InnoDB"]) > 0);
    shop.world.run("alter table orders engine = InnoDB").await;
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
}
