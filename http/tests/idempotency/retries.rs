//! Which requests count as retries of each other.

use axum::body::Body;
use http::Request;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest as _, Sha256};
use unanimo_http::{Connection as _, Dialect};
use unanimo_service_database::world::World;

use crate::shop::{Answer, Shop, long_timeouts, send};

const PATH: &str = "/orders/1/succeed";
const JSON: (&str, &str) = ("content-type", "application/json");

fn request(uri: &str, key: &str, headers: &[(&str, &str)], content: &str) -> Request<Body> {
    let mut request = Request::post(uri).header("x-user", "ann");
    for (name, value) in [("idempotency-key", key)].iter().chain(headers) {
        request = request.header(*name, value.as_bytes());
    }
    request.body(content.to_owned().into()).unwrap()
}

/// Asserts that the second answer replays the first one, or else refuses the key without advising another.
#[track_caller]
fn assert_retry(first: &Answer, second: &Answer, is_retry: bool, case: &str) {
    assert_eq!(first.status, 201, "{case}: {first:?}");
    if is_retry {
        assert_eq!(second, first, "{case}");
    } else {
        let text = String::from_utf8_lossy(&second.content);
        assert_eq!(second.status, 422, "{case}");
        assert!(
            text.contains("may have taken effect") && !text.contains("new key"),
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_the_same_with_and_without_quotes() {
    let longest = "k".repeat(255);
    for shop in Shop::both("bare_keys").await {
        let process = shop.start(long_timeouts());
        for key in [
            "5b0c1f0e-7a43-4c55-9d0e-1f2a3b4c5d6e",
            "a b/c+d==",
            r#"a"b\"#,
            &longest,
        ] {
            let first = send(&process, request(PATH, key, &[], "")).await;
            let second = send(&process, request(PATH, &format!("{key:?}"), &[], "")).await;
            assert_retry(&first, &second, true, key);
        }
        for key in ["", "\"1", "\"1\", \"2\"", "a\tb", "ä", &format!("{longest}k")] {
            assert_eq!(
                send(&process, request(PATH, key, &[], "")).await.status,
                400,
                "{key}"
            );
        }
        let twice = request(PATH, "1", &[("idempotency-key", "2")], "");
        assert_eq!(send(&process, twice).await.status, 400);
        assert_eq!(shop.orders().await, [4, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stands_for_a_request_to_one_host() {
    let backend = ("host", "backend-2:8080");
    for shop in Shop::both("hosts").await {
        let process = shop.start(long_timeouts());
        let first = send(&process, request(PATH, "\"1\"", &[("host", "shop1.example")], "")).await;
        for (origin, headers, is_retry) in [
            ("", &[("host", "shop2.example")][..], false),
            ("", &[("host", "shop1.example.org")], false),
            ("", &[], false),
            ("https://shop2.example", &[], false),
            (
                "",
                &[("host", "shop1.example"), ("x-forwarded-host", "shop2.example")],
                false,
            ),
            ("", &[("host", "Shop1.Example.:443")], true),
            ("https://shop1.example", &[], true),
            ("", &[backend, ("x-forwarded-host", "shop1.example, proxy")], true),
            (
                "",
                &[
                    backend,
                    ("forwarded", "for=_a; Host=\"shop1.example:443\", host=proxy"),
                ],
                true,
            ),
        ] {
            let second = send(
                &process,
                request(&format!("{origin}{PATH}"), "\"1\"", headers, ""),
            )
            .await;
            assert_retry(&first, &second, is_retry, &format!("{origin} {headers:?}"));
        }
        // A client may retry at another process, by its address.
        let first = send(
            &process,
            request(PATH, "\"2\"", &[("host", "127.0.0.1:8080")], ""),
        )
        .await;
        for host in ["127.0.0.2:8081", "[::1]:8080"] {
            let second = send(&process, request(PATH, "\"2\"", &[("host", host)], "")).await;
            assert_retry(&first, &second, true, host);
        }
        assert_eq!(shop.orders().await, [2, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_is_compared_by_its_values() {
    let nest = |value| format!("{}{value}{}", "[".repeat(50_000), "]".repeat(50_000));
    let (deep, other_deep) = (nest(1), nest(2));
    let (sorted, unsorted) = (
        r#"{"a":1,"b":[{"c":"ä/","d":null}]}"#,
        r#" {"b": [{"d": null, "\u0063": "\u00e4\/"}], "a": 1 } "#,
    );
    let cases = [
        (JSON.1, sorted, unsorted, true),
        (
            "application/merge-patch+JSON; charset=utf-8",
            sorted,
            unsorted,
            true,
        ),
        ("text/plain", sorted, unsorted, false),
        (JSON.1, "[1,2]", "[2,1]", false),
        (JSON.1, "[[1],2]", "[[1,2]]", false),
        (JSON.1, "[1]", r#"["1"]"#, false),
        (JSON.1, r#"{"a":1,"b":2}"#, r#"{"b":1,"a":2}"#, false),
        (JSON.1, r#"{"a":1,"a":2}"#, r#"{"a":2,"a":1}"#, false),
        (JSON.1, r#"{"a":1,"a":2}"#, r#"{"a":2}"#, false),
        (JSON.1, "100000000000000000001", "100000000000000000002", false),
        (JSON.1, "0.10000000000000000001", "0.1", false),
        (JSON.1, "{", "{", true),
        (JSON.1, "{} 1", "{} 2", false),
        (JSON.1, &deep, &deep, true),
        (JSON.1, &deep, &other_deep, false),
    ];
    for shop in Shop::both("json").await {
        let process = shop.start(long_timeouts());
        for (number, (media_type, first, second, is_retry)) in cases.into_iter().enumerate() {
            let (key, headers) = (format!("\"{number}\""), [("content-type", media_type)]);
            let first = send(&process, request(PATH, &key, &headers, first)).await;
            let second = send(&process, request(PATH, &key, &headers, second)).await;
            assert_retry(&first, &second, is_retry, &key);
        }
        let elsewhere = request("/gifts/1/succeed", "\"0\"", &[JSON], unsorted);
        assert_eq!(send(&process, elsewhere).await.status, 422);
        assert_eq!(
            send(&process, request(PATH, "\"0\"", &[], sorted)).await.status,
            201
        );
        assert_eq!(shop.orders().await, [cases.len() as i64, 1]);
    }
}

fn hash(parts: &[&str]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}

/// During an upgrade, processes that know only the exact fingerprint share the table. The test reads and
/// writes a record as they do.
#[tokio::test(flavor = "multi_thread")]
async fn records_are_shared_with_processes_that_know_only_the_exact_fingerprint() {
    let shop = Shop::new(World::new(Dialect::Postgres, "exact_fingerprint").await).await;
    let process = shop.start(long_timeouts());
    let content = r#"{"b": 1, "a": 2}"#;
    let call = |content| {
        send(
            &process,
            request(PATH, "\"1\"", &[JSON, ("host", "shop.example")], content),
        )
    };
    assert_eq!(call(content).await.status, 201);

    let mut sql = shop.world.connect().await;
    let rows = sql
        .query("select response from unanimo_http_responses", &[])
        .await;
    let mut record = rows.unwrap()[0].bytes(0).unwrap().to_vec();
    let key =
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &hash(&["response", "ann", "1"])).unwrap());
    let (head, sealed) = record.split_at_mut(13);
    let nonce = || Nonce::try_assume_unique_for_key(&head[1..]).unwrap();
    let text = key.open_in_place(nonce(), Aad::from([1]), sealed).unwrap();
    let exact = hash(&["POST", PATH, "", content]);
    assert_eq!(
        (head[0], &text[..32], &text[32..34]),
        (1, &exact[..], &[0, 201][..])
    );
    let length = u64::from_be_bytes(text[34..42].try_into().unwrap()) as usize;
    for line in str::from_utf8(&text[42..][..length]).unwrap().lines() {
        let (name, value) = line.split_once(':').unwrap();
        Request::builder().header(name, value).body(()).unwrap();
    }

    let mut text = [&exact[..], &[0, 201], &[0; 8], b"stored"].concat();
    key.seal_in_place_append_tag(nonce(), Aad::from([1]), &mut text)
        .unwrap();
    let record = hex::encode([&head[..], &text].concat());
    let update = format!("update unanimo_http_responses set response = decode('{record}', 'hex')");
    shop.world.run(&update).await;
    assert_eq!(&*call(content).await.content, b"stored");
    assert_eq!(call("{}").await.status, 422);
    assert_eq!(shop.orders().await, [1, 1]);
}
