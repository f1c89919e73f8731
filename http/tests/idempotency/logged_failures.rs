//! The log lines of failed requests. A span distinguishes a test's lines from those of other tests.

use std::time::{Duration, Instant};

use axum::Router;
use tracing::{Instrument as _, info_span};
use unanimo_harness::Log;
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_service_database::world::World;

use crate::shop::{Shop, long_timeouts, order, send};

/// Sends orders that get 503, and checks that their cause is logged with a rate limit.
async fn assert_logged(process: &Router, numbers: impl Iterator<Item = i64>, cause: &str) {
    let begun = Instant::now();
    for number in numbers {
        let answer = send(process, order(number, "wait")).instrument(info_span!("logged_failures"));
        assert_eq!(answer.await.status, 503);
    }
    Log::of_process().assert_rate_limited(&["logged_failures", cause], begun);
}

#[tokio::test(flavor = "multi_thread")]
async fn timeouts_overload_and_database_errors_are_logged_with_a_rate_limit() {
    Log::of_process();
    let shop = Shop::new(World::new(Dialect::Postgres, "logged").await).await;
    let narrow = shop.start(IdempotencyOptions {
        in_flight: 1,
        ..long_timeouts()
    });
    let overloading = async {
        shop.waiting.acquire().await.unwrap().forget();
        assert_logged(&narrow, 100..125, "in_flight").await;
        shop.resume.add_permits(1);
    };
    tokio::join!(send(&narrow, order(1, "wait")), overloading);

    let hasty = shop.start(IdempotencyOptions {
        time_limit: Duration::from_millis(10),
        ..long_timeouts()
    });
    assert_logged(&hasty, 200..225, "time_limit=10ms").await;

    shop.world.run("drop table unanimo_http_responses").await;
    assert_logged(&narrow, 300..325, "does not exist").await;
}
