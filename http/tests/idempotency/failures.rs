//! Handlers that fail.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use http::header::RETRY_AFTER;
use tokio::sync::SemaphorePermit;
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_service_database::world::World;

use crate::shop::{Shop, long_timeouts, order, send};

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_request_rolls_back_and_can_be_retried() {
    for shop in Shop::both("failures").await {
        let process = shop.start(IdempotencyOptions {
            max_response: 4000,
            ..long_timeouts()
        });
        let plans = [
            ("panic", 500, "rolled back"),
            ("fail", 500, ""),
            ("grow", 500, "exceeds 4000 bytes"),
            ("ignore", 503, "unknown"),
            ("reject", 400, "malformed"),
        ];
        for (number, (plan, status, reason)) in (1..).zip(plans) {
            let failed = send(&process, order(number, plan)).await;
            let content = String::from_utf8_lossy(&failed.content);
            assert!(
                failed.status == status && content.contains(reason),
                "{plan}: {failed:?}"
            );
            assert_eq!(shop.orders().await, [number - 1, number - 1], "{plan}");
            let again = send(&process, order(number, plan)).await;
            assert_eq!(again.status, 201, "{plan}: {again:?}");
            assert_eq!(shop.orders().await, [number, number], "{plan}");
        }
    }
}

/// After the error the server has released the handler's key, and another process has run the handler for a
/// duplicate request.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_ignores_an_error_cannot_commit_after_a_duplicate() {
    for shop in Shop::both("ignored_error").await {
        let process = shop.start(long_timeouts());
        let first = tokio::spawn(async move { send(&process, order(1, "ignore-and-wait")).await });
        shop.waiting.acquire().await.unwrap().forget();
        let second = send(&shop.start(long_timeouts()), order(1, "ignore-and-wait")).await;
        assert_eq!(second.status, 201, "{second:?}");
        shop.resume.add_permits(1);
        assert_eq!(first.await.unwrap(), second);
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_after_using_the_transaction_is_final() {
    for shop in Shop::both("refusals").await {
        let process = shop.start(long_timeouts());
        let refused = send(&process, order(1, "refuse")).await;
        assert_eq!((refused.status, &*refused.content), (409, &b"sold out"[..]));
        for process in [&process, &shop.start(long_timeouts())] {
            assert_eq!(send(process, order(1, "refuse")).await, refused);
        }
        assert_eq!(shop.orders().await, [0, 0]);
    }
}

/// Runs orders through a service whose table `orders` is empty, while deferred constraints and triggers
/// refuse them.
pub(crate) async fn assert_deferred_refusals_are_final(shop: &Shop, process: &Router) {
    let rules = "alter table orders add unique (number) deferrable initially deferred; insert into orders values (1); \
         create function inspect() returns trigger language plpgsql as $$ begin case new.number \
             when 2 then raise 'over the limit'; when 3 then raise sqlstate 'U0001'; \
             when 4 then raise serialization_failure; when 5 then raise lock_not_available; else return null; end case; end $$; \
         create constraint trigger inspect after insert on orders initially deferred for each row execute function inspect()";
    shop.world.run(rules).await;
    let mut answers = Vec::new();
    for (number, status) in (1..).zip([422, 422, 422, 503, 503, 201]) {
        let answer = send(process, order(number, "succeed")).await;
        let asks_for_retry = answer.headers.contains_key(RETRY_AFTER);
        assert_eq!(
            (answer.status, asks_for_retry),
            (status, status == 503),
            "{number}: {answer:?}"
        );
        answers.push(answer);
    }
    assert_eq!(shop.orders().await, [2, 2]);

    shop.world
        .run("drop trigger inspect on orders; delete from orders")
        .await;
    for (number, first) in (1..).zip(answers) {
        let again = send(process, order(number, "succeed")).await;
        match first.status {
            503 => assert_eq!(again.status, 201),
            _ => assert_eq!(again, first),
        }
    }
    assert_eq!(shop.orders().await, [2, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_by_a_deferred_constraint_is_final() {
    let shop = Shop::new(World::new(Dialect::Postgres, "deferred").await).await;
    assert_deferred_refusals_are_final(&shop, &shop.start(long_timeouts())).await;
}

/// The insert of the response succeeds, but the commit, which is sent in the same message, fails: the second
/// trigger defers the first anew.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_commit_is_not_reported_as_a_success() {
    let shop = Shop::new(World::new(Dialect::Postgres, "failed_commit").await).await;
    let failure = "create function fail() returns trigger language plpgsql as $$ begin raise 'made up'; end $$; \
         create function defer() returns trigger language plpgsql as $$ begin set constraints all deferred; return new; end $$; \
         create constraint trigger fail after insert on unanimo_http_responses initially deferred for each row execute function fail(); \
         create trigger defer before insert on unanimo_http_responses for each row execute function defer()";
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
    shop.world.run(failure).await;
    assert_eq!(send(&process, order(2, "succeed")).await.status, 503);
    shop.world.run("drop function fail, defer cascade").await;
    assert_eq!(send(&process, order(2, "succeed")).await.status, 201);
    assert_eq!(shop.orders().await, [2, 2]);
}

/// If the future of a statement is dropped, `mysql_async` returns its reply to the next statement, which here
/// belongs to the layer.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_statement_leaves_no_stale_reply() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "dropped_statement").await).await;
    let process = shop.start(long_timeouts());
    // The next request gets the same connection, with its prepared statements.
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
    for (number, plan) in [(2, "cut"), (3, "cut-and-continue")] {
        assert_eq!(send(&process, order(number, plan)).await.status, 503);
        assert_eq!(send(&process, order(number, plan)).await.status, 201);
    }
    assert_eq!(shop.orders().await, [3, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_response_does_not_wait_for_an_abandoned_statement() {
    let shop = Shop::new(World::new(Dialect::Postgres, "abandoned_statement").await).await;
    let process = shop.start(long_timeouts());
    let mut rival = shop.world.connect().await;
    rival.run("select pg_advisory_lock(1)").await.unwrap();
    let abandoning = async {
        let waiting = "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'";
        shop.world.wait_for(1, waiting).await;
        shop.resume.add_permits(1);
        Instant::now()
    };
    let (answer, abandoned) = tokio::join!(send(&process, order(1, "abandon")), abandoning);
    assert_eq!(answer.status, 504);
    // The bound is shorter than the rollback's timeout, but allows for a disk stall.
    assert!(abandoned.elapsed() < Duration::from_secs(25));
    drop(rival);
    assert_eq!(send(&process, order(1, "abandon")).await.status, 201);
    assert_eq!(shop.orders().await, [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_in_an_unread_result_prevents_the_commit() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "unread_result").await).await;
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "leave-unread")).await.status, 503);
    assert_eq!(shop.orders().await, [0, 0]);
    assert_eq!(send(&process, order(1, "leave-unread")).await.status, 201);
    assert_eq!(shop.orders().await, [1, 1]);
}

/// On MariaDB `start transaction` and DDL commit the earlier changes, together with the key.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_committed_by_its_handler_reports_a_lost_response() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "ended").await).await;
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "begin")).await.status, 500);
    for process in [&process, &shop.start(long_timeouts())] {
        let again = send(process, order(1, "begin")).await;
        let content = String::from_utf8_lossy(&again.content);
        assert!(
            again.status == 500 && content.contains("may have succeeded"),
            "{again:?}"
        );
    }
    assert_eq!(shop.orders().await, [1, 1]);

    let without_retention = shop.start(IdempotencyOptions {
        retention: Duration::ZERO,
        ..long_timeouts()
    });
    // Even without retention the key is not freed before the time limit, because the first handler might
    // still be running.
    assert_eq!(send(&without_retention, order(1, "begin")).await.status, 500);
    let an_hour_ago = "update unanimo_http_keys set received = received - 3600000000";
    shop.world.run(an_hour_ago).await;
    assert_eq!(send(&without_retention, order(1, "begin")).await.status, 201);
    assert_eq!(shop.orders().await, [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_switches_autocommit_on_does_not_affect_the_next_request() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "autocommit").await).await;
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "autocommit")).await.status, 201);
    assert_eq!(send(&process, order(2, "fail")).await.status, 500);
    assert_eq!(shop.orders().await, [1, 1]);
}

/// Sends orders until one exceeds the time limit while its handler waits, and returns its number. On a busy
/// machine an order may exceed the limit before its handler waits.
async fn exceed_time_limit(shop: &Arc<Shop>, plan: &str) -> i64 {
    let short = shop.start(IdempotencyOptions {
        time_limit: Duration::from_millis(200),
        ..long_timeouts()
    });
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut number = 1;
    loop {
        let late = send(&short, order(number, plan)).await;
        let has_waited = shop.waiting.try_acquire().map(SemaphorePermit::forget).is_ok();
        if has_waited && late.status == 503 {
            assert_eq!(late.headers[RETRY_AFTER], "1");
            return number;
        }
        assert!(Instant::now() < deadline, "{late:?}");
        number += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_has_a_time_limit() {
    for shop in Shop::both("time_limit").await {
        let late = exceed_time_limit(&shop, "wait").await;
        let again = send(&shop.start(long_timeouts()), order(late, "wait")).await;
        assert_eq!(again.status, 201, "{again:?}");
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

/// If a client dies during a statement, the database continues the statement, and keeps its locks.
#[tokio::test(flavor = "multi_thread")]
async fn a_hung_statement_releases_its_key() {
    for shop in Shop::both("hang").await {
        let late = exceed_time_limit(&shop, "hang").await;
        let again = send(&shop.start(long_timeouts()), order(late, "hang")).await;
        assert_eq!(again.status, 201, "{again:?}");
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_table_a_service_asks_for_a_retry() {
    for shop in Shop::both("no_table").await {
        let process = shop.start(long_timeouts());
        shop.world
            .run("alter table unanimo_http_responses rename to away")
            .await;
        let answer = send(&process, order(1, "succeed")).await;
        assert_eq!(answer.status, 503, "{answer:?}");
        assert_eq!(answer.headers[RETRY_AFTER], "1");
        shop.world
            .run("alter table away rename to unanimo_http_responses")
            .await;
        assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_handler_runs_while_the_table_of_responses_is_unsafe() {
    for shop in Shop::both("unsafe_responses").await {
        let remedy = shop.world.make_unsafe("unanimo_http_responses").await;
        let process = shop.start(long_timeouts());
        assert_eq!(send(&process, order(1, "once")).await.status, 503);
        shop.world.run(&remedy).await;
        assert_eq!(send(&process, order(1, "once")).await.status, 201);
    }
}
