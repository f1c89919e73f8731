//! Duplicate requests, and requests that differ.

use std::time::Duration;

use axum::body::Body;
use http::Request;
use tokio::time::timeout;
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_messages::{Connection as _, Sql as _};
use unanimo_service_database::servers::{TIMEOUT, numbers};
use unanimo_service_database::world::World;

use crate::guarantees::send_concurrently;
use crate::shop::{Shop, long_timeouts, order, send};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_duplicates_have_one_effect_and_equal_responses() {
    const ORDERS: i64 = 50;
    // Long timeouts, because so many requests are slow on a busy machine. Each order has its own connection,
    // because the wait for a connection has a shorter timeout.
    let options = IdempotencyOptions {
        wait: 10 * TIMEOUT,
        connections: 64,
        ..long_timeouts()
    };
    for shop in Shop::both("at_once").await {
        let processes = [shop.start(options.clone()), shop.start(options.clone())];
        let answers = send_concurrently(&processes, 0..ORDERS, "once", 64).await;
        assert!(answers.iter().all(|answer| answer.status == 201), "{answers:?}");
        assert_eq!(shop.orders().await, [ORDERS, ORDERS]);
    }
}

/// The hazard: a refused request releases its key between its rollback and storing its response, so a
/// duplicate can run in that gap. The handler refuses an order only once and accepts the duplicate, yet all
/// requests have to get the same response.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_duplicates_are_all_refused_or_none() {
    for shop in Shop::both("refused_at_once").await {
        let processes: Vec<_> = (0..8).map(|_| shop.start(long_timeouts())).collect();
        for number in 0..40 {
            send_concurrently(&processes, number..number + 1, "refuse", 8).await;
        }
    }
}

/// PostgreSQL logs the text of a failed statement, and shows the last statement of each session in
/// `pg_stat_activity`.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_not_in_the_text_of_a_statement() {
    let shop = Shop::new(World::new(Dialect::Postgres, "watched").await).await;
    let process = shop.start(long_timeouts());
    assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
    // The pattern is the hex encoding of "location", a header of the response.
    let shown = "select count(*) from pg_stat_activity \
         where datname = 'watched' and pid <> pg_backend_pid() and query like '%6c6f636174696f6e%'";
    assert_eq!(shop.world.integers(shown).await, [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_and_long_responses_are_stored_encrypted() {
    for shop in Shop::both("encrypted").await {
        for (number, plan) in [(1, "succeed"), (2, "grow")] {
            let first = send(&shop.start(long_timeouts()), order(number, plan)).await;
            assert!(first.status < 300, "{first:?}");
            assert_eq!(
                send(&shop.start(long_timeouts()), order(number, plan)).await,
                first
            );
        }
        let readable = "select count(*), count(case when position('content-type' in response) > 0 then 1 end) \
             from unanimo_http_responses";
        assert_eq!(shop.world.integers(readable).await, [2, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_response_is_neither_replayed_nor_recomputed() {
    for shop in Shop::both("damaged").await {
        let process = shop.start(long_timeouts());
        assert_eq!(send(&process, order(1, "succeed")).await.status, 201);
        // The first byte of a record is its format.
        for (record, status, reason) in [
            ("substring(response from 1 for 100)", 500, "may have succeeded"),
            ("'2'", 503, "unknown"),
        ] {
            let damage = format!("update unanimo_http_responses set response = {record}");
            shop.world.run(&damage).await;
            let again = send(&process, order(1, "succeed")).await;
            let content = String::from_utf8_lossy(&again.content);
            assert!(again.status == status && content.contains(reason), "{again:?}");
        }
        assert_eq!(shop.orders().await, [1, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_outlive_the_process_for_their_retention() {
    for shop in Shop::both("retention").await {
        let first = send(&shop.start(long_timeouts()), order(1, "succeed")).await;
        let process = shop.start(long_timeouts());
        assert_eq!(send(&process, order(1, "succeed")).await, first);
        assert_eq!(first.headers["location"], "/orders/1");
        let for_ever = IdempotencyOptions {
            retention: Duration::MAX,
            wait: Duration::MAX,
            connections: usize::MAX,
            ..long_timeouts()
        };
        assert_eq!(
            send(&shop.start(for_ever.clone()), order(1, "succeed")).await,
            first
        );
        for options in [long_timeouts(), for_ever] {
            assert_eq!(shop.layer(options).clean_up().await.unwrap(), 0);
        }
        assert_eq!(shop.orders().await, [1, 1]);

        let without_retention = IdempotencyOptions {
            retention: Duration::ZERO,
            ..long_timeouts()
        };
        assert_eq!(shop.layer(without_retention).clean_up().await.unwrap(), 1);
        assert_ne!(send(&process, order(1, "succeed")).await, first);
        assert_eq!(shop.orders().await, [2, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_clean_ups_delete_only_old_responses_also_in_a_partitioned_table() {
    let shop = Shop::new(World::new(Dialect::Postgres, "partitions").await).await;
    shop.world
        .run("alter database partitions set default_transaction_isolation = serializable")
        .await;
    let partition = "alter table unanimo_http_responses rename to plain; \
         create table unanimo_http_responses (like plain including all) partition by hash (id_high); \
         create table one partition of unanimo_http_responses for values with (modulus 2, remainder 0); \
         create table other partition of unanimo_http_responses for values with (modulus 2, remainder 1)";
    let rows = "insert into unanimo_http_responses \
         select id, id, now() - interval '2 days' * sign(id % 4), '' from generate_series(1, 4000) id";
    for statements in [rows.to_owned(), format!("{partition}; {rows}")] {
        shop.world.run(&statements).await;
        let layer = shop.layer(long_timeouts());
        let (one, other) = tokio::join!(layer.clean_up(), layer.clean_up());
        assert_eq!(one.unwrap() + other.unwrap(), 3000);
        let left = "select count(*), max(id_high % 4) from unanimo_http_responses";
        assert_eq!(shop.world.integers(left).await, [1000, 0]);
    }
    // Another process has locked the old rows of one partition. Those of the other partition have the same
    // `ctid`s.
    let age = "update unanimo_http_responses set created = now() - interval '2 days'";
    shop.world.run(age).await;
    let mut other = shop.world.connect().await;
    other.begin().await.unwrap();
    let locked = other.execute("select from one for update", &[]).await.unwrap();
    let layer = shop.layer(long_timeouts());
    let removed = timeout(TIMEOUT, layer.clean_up()).await;
    assert_eq!(removed.unwrap().unwrap() + locked, 1000);
}

/// The rows come from other processes, some of which have skewed clocks.
#[tokio::test(flavor = "multi_thread")]
async fn the_clean_up_deletes_old_keys_and_responses_despite_clock_skew() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "clean_up").await).await;
    let numbers = numbers(4000);
    let rows = format!(
        "insert into unanimo_http_keys select 0 - cast(seq as signed), seq, seq, 0 from {numbers}; \
         insert into unanimo_http_responses \
         select seq, 0 - cast(seq as signed), seq, now() - interval if(seq > 1500, 2, 0) day, '' from {numbers}"
    );
    shop.world.run(&rows).await;
    let layer = shop.layer(long_timeouts());
    let (one, other) = tokio::join!(layer.clean_up(), layer.clean_up());
    assert_eq!(one.unwrap() + other.unwrap(), 2500);
    let left = "select (select max(received) from unanimo_http_keys), (select max(received) from unanimo_http_responses)";
    assert_eq!(shop.world.integers(left).await, [1500, 1500]);
    // The next request reuses the clean-up's connection.
    let answer = send(&shop.start_with(layer), order(1, "succeed")).await;
    assert_eq!(answer.status, 201, "{answer:?}");
}

/// A handler may change the character set of its connection, which later requests use.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_and_its_response_are_the_same_in_every_character_set() {
    let shop = Shop::new(World::new(Dialect::MariaDb, "character_sets").await).await;
    let process = shop.start(long_timeouts());
    for (number, plan) in [(1, "convert"), (2, "succeed")] {
        let first = send(&process, order(number, plan)).await;
        assert_eq!(first.status, 201, "{first:?}");
        for process in [&process, &shop.start(long_timeouts())] {
            assert_eq!(send(process, order(number, plan)).await, first);
        }
        assert_eq!(shop.orders().await, [number, number]);
    }
}

/// A request with these parts. An empty user or key omits its header.
fn request(user: &str, path: &str, key: &str, content: impl Into<Body>) -> Request<Body> {
    let mut request = Request::post(path);
    for (name, value) in [("x-user", user), ("idempotency-key", key)] {
        if !value.is_empty() {
            request = request.header(name, value);
        }
    }
    request.body(content.into()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_and_keys_with_similar_names_share_no_response() {
    for shop in Shop::both("similar_callers").await {
        let process = shop.start(long_timeouts());
        let mut derived_keys = Vec::new();
        for caller in ["ann", "ann1", "ann2", "ann-admin"] {
            for key in ["\"1\"", "\"11\""] {
                let answer = send(&process, request(caller, "/orders/1/succeed", key, "")).await;
                assert_eq!(answer.status, 201);
                let derived = answer.content[..64].to_vec();
                assert!(!derived_keys.contains(&derived), "{caller} {key}");
                derived_keys.push(derived);
            }
        }
        assert_eq!(shop.orders().await, [8, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stands_for_one_request_of_one_caller() {
    let path = "/orders/1/succeed";
    for shop in Shop::both("callers").await {
        let process = shop.start(long_timeouts());
        let first = send(&process, order(1, "succeed")).await;
        for (request, status, reason) in [
            (request("ann", path, "\"1\"", "a"), 422, "another request"),
            (
                request("ann", "/orders/2/succeed", "\"1\"", ""),
                422,
                "another request",
            ),
            (
                request("ann", "/orders/1/succeed?a", "\"1\"", ""),
                422,
                "another request",
            ),
            (
                request("ann", "/gifts/1/succeed", "\"1\"", ""),
                422,
                "another request",
            ),
            (request("ann", path, "", ""), 400, "send the header"),
            (request("ann", path, "\"\"", ""), 400, "1 to 255"),
            (request("", path, "\"1\"", ""), 403, "authenticate"),
            (
                request("ann", path, "\"1\"", vec![0_u8; (1 << 20) + 1]),
                413,
                "1048576",
            ),
        ] {
            let answer = send(&process, request).await;
            let content = String::from_utf8_lossy(&answer.content).into_owned();
            assert!(
                answer.status == status && content.contains(reason),
                "{reason}: {answer:?}"
            );
            assert_eq!(answer.headers["content-type"], "application/problem+json");
            assert!(answer.headers["link"].to_str().unwrap().contains("describedby"));
        }
        assert_eq!(shop.orders().await, [1, 1]);

        // The other caller gets neither this response nor the same key for distributed transactions.
        let other = send(&process, request("bob", path, "\"1\"", "")).await;
        assert_eq!(other.status, 201);
        assert_ne!(other.content[..64], first.content[..64]);
        assert_eq!(shop.orders().await, [2, 1]);
        // Safe methods need no key.
        let count = Request::get("/orders/count").body(Body::empty()).unwrap();
        assert_eq!(&*send(&process, count).await.content, b"[2, 1]");

        let without_keys = shop.start(IdempotencyOptions {
            requires_key: false,
            ..long_timeouts()
        });
        for _ in 0..2 {
            let answer = send(&without_keys, request("ann", path, "", "")).await;
            assert_eq!(answer.status, 201);
        }
        assert_eq!(shop.orders().await, [4, 1]);
    }
}
