//! Request timeouts, and limits on the number of concurrent requests.

use std::io;
use std::time::Duration;

use axum::body::Body;
use futures::stream;
use http::Request;
use http::header::RETRY_AFTER;
use tokio::time::timeout;
use unanimo_harness::{Flavor, MariaDbServer};
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_service_database::servers::{TIMEOUT, folder};
use unanimo_service_database::world::World;

use crate::shop::{FLOOD, Shop, long_timeouts, order, send};

#[tokio::test(flavor = "multi_thread")]
async fn a_request_whose_content_never_arrives_is_refused() {
    let shop = Shop::new(World::new(Dialect::Postgres, "slow_content").await).await;
    let short = shop.start(IdempotencyOptions {
        time_limit: Duration::from_millis(200),
        ..long_timeouts()
    });
    for (process, key, status) in [(&shop.start(long_timeouts()), "\"1", 400), (&short, "\"1\"", 503)] {
        let never = stream::pending::<io::Result<Vec<u8>>>();
        let request = Request::post("/orders/1/succeed").header("x-user", "ann");
        let request = request.header("idempotency-key", key);
        let request = request.body(Body::from_stream(never)).unwrap();
        let answer = timeout(TIMEOUT, send(process, request)).await.unwrap();
        assert_eq!(answer.status, status, "{answer:?}");
    }
    assert_eq!(shop.orders().await, [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn excess_requests_are_refused_until_capacity_is_free() {
    for shop in Shop::both("bounds").await {
        let few_requests = IdempotencyOptions {
            in_flight: 1,
            ..long_timeouts()
        };
        let few_connections = IdempotencyOptions {
            connections: 1,
            wait: Duration::ZERO,
            ..long_timeouts()
        };
        for (number, options) in [(1, few_requests), (3, few_connections)] {
            let process = shop.start(options);
            let service = process.clone();
            let first = tokio::spawn(async move { send(&service, order(number, "wait")).await });
            shop.waiting.acquire().await.unwrap().forget();
            let refused = send(&process, order(number + 1, "succeed")).await;
            let content = String::from_utf8_lossy(&refused.content);
            assert!(
                refused.status == 503 && content.contains("too many requests"),
                "{refused:?}"
            );
            assert_eq!(refused.headers[RETRY_AFTER], "1");
            shop.resume.add_permits(1);
            assert_eq!(first.await.unwrap().status, 201);
            assert_eq!(send(&process, order(number + 1, "succeed")).await.status, 201);
        }
        assert_eq!(shop.orders().await, [4, 4]);
    }
}

/// Starts MariaDB even if the server under test is MySQL, which lacks these modes.
#[tokio::test(flavor = "multi_thread")]
async fn an_unusual_mariadb_fails_only_for_a_response_beyond_its_packet_limit() {
    let settings = [
        ("sql-mode", "oracle,empty_string_is_null,strict_trans_tables"),
        ("max-allowed-packet", &FLOOD.to_string()),
    ];
    let server = MariaDbServer::start_as(Flavor::MariaDb, &folder("unusual"), &settings).unwrap();
    let shop = Shop::new(World::at(server.url("main"), Dialect::MariaDb).await).await;
    let process = shop.start(long_timeouts());
    let refused = send(&process, order(1, "flood")).await;
    let content = String::from_utf8_lossy(&refused.content);
    assert!(
        refused.status == 500 && content.contains("too large"),
        "{refused:?}"
    );

    let first = send(&process, order(2, "once")).await;
    let repeated = send(&shop.start(long_timeouts()), order(2, "once")).await;
    assert_eq!((first.status, repeated.status), (201, 201));
    assert_eq!(repeated.content, first.content);
    assert_eq!(shop.orders().await, [1, 1]);
    let layer = shop.layer(IdempotencyOptions::default());
    assert_eq!(layer.clean_up().await.unwrap(), 0);
}
