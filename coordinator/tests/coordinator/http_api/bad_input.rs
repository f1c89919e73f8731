//! Mistakes of callers, and pages in browsers.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use unanimo_core::Vote;

use super::{TRANSACTIONS, single_node, voter};
use crate::cluster::{TIMEOUT, new_transaction, record_metrics};

const VALID: &str = r#"{"branches": {"wallet": 1}}"#;

#[tokio::test]
async fn a_mistake_gets_an_error_that_names_it_and_starts_nothing() {
    let (cluster, curl) = single_node("").await;
    let wallet = voter(&cluster, "wallet", Vote::Yes).await;
    let (keyed, id) = (curl.key("k"), new_transaction());
    let operation = |json: &str| format!(r#"{{"branches": {{"wallet": {json}}}}}"#);
    let nested = |depth| operation(&format!("{}{}", "[".repeat(depth), "]".repeat(depth)));
    for (body, words) in [
        ("", "missing field `branches`"),
        ("{branches: {}}", "line 1 column 2"),
        (r#"[{"wallet": 1}]"#, "JSON object"),
        (r#"{"branches": {}}"#, "branch"),
        (r#"{"branches": {"wallet": 1}} x"#, "trailing"),
        (
            r#"{"branches": {"wallet": 1}, "timeout": 1}"#,
            "unknown field `timeout`",
        ),
        (
            r#"{"branches": {"wallet": 1}, "timeout_ms": 0}"#,
            "use 1 to 600000",
        ),
        (r#"{"branches": {"wallet": 1}, "after": "7"}"#, "after:"),
        (
            r#"{"branches": {}, "branches": {"wallet": 1}}"#,
            "duplicate field",
        ),
        (
            r#"{"branches": {"wallet": 1, "wallet": 1}}"#,
            "\"wallet\" is repeated",
        ),
        (r#"{"branches": {"wallet/a": 1, "wallet/b": 1}}"#, "wallet"),
        (r#"{"branches": {"wallet/": 1}}"#, "after the slash"),
        (r#"{"branches": {"Wallet": 1}}"#, "Wallet"),
        (&operation(r#"[{"a": 1, "\u0061": 2}]"#), "\"a\" is repeated"),
        (&operation(r#""\ud800""#), "escape"),
        (&nested(65), "64 levels"),
        (&nested(100_000), "64 levels"),
        (&operation(&format!("\"{}\"", "x".repeat(50_000))), "49152"),
        (&operation(&format!("\"{}\"", "x".repeat(500_000))), "49152"),
        (
            &format!(r#"{{"branches": {{"wallet": 1}}, "transaction": "{id}"}}"#),
            "either",
        ),
    ] {
        let refused = keyed
            .post(TRANSACTIONS, body)
            .await
            .has_problem(400, "MALFORMED", words);
        refused.has(json!({"effect": "none"}));
    }
    for (caller, status, reason, words) in [
        (curl.clone(), 400, "MALFORMED", "Idempotency-Key"),
        (curl.key("\"k"), 400, "MALFORMED", "double quotes"),
        (keyed.key("l"), 400, "MALFORMED", "once"),
        (curl.key(&"k".repeat(129)), 400, "MALFORMED", "129 bytes"),
        (keyed.header("grpc-timeout: 1S"), 400, "MALFORMED", "timeout_ms"),
        (
            keyed.header("Content-Type: application/x-www-form-urlencoded"),
            415,
            "NOT_JSON",
            "--json",
        ),
        (
            keyed.header("Content-Type: application/json; charset=utf-16"),
            415,
            "NOT_JSON",
            "UTF-8",
        ),
        (
            keyed.header("Content-Encoding: gzip"),
            415,
            "NOT_JSON",
            "compressed",
        ),
    ] {
        caller
            .post(TRANSACTIONS, VALID)
            .await
            .has_problem(status, reason, words);
    }
    let utf16 = keyed.send("POST", TRANSACTIONS, b"\xff\xfe{\0}\0").await;
    utf16.has_problem(400, "MALFORMED", "UTF-16");
    let commit = format!("{TRANSACTIONS}/{id}/commit");
    for (path, body, words) in [
        (&*format!("{commit}?key=k"), json!({"calls": []}), "no query"),
        ("/v1/transactions/7/commit", json!({"calls": []}), "7"),
        (&commit, json!({"calls": []}), "nothing to commit"),
        (&commit, json!({"calls": [{"branch": "x"}]}), "call 1: the status"),
        (
            &commit,
            json!({"calls": [], "result": 1}),
            "result needs the header",
        ),
        (
            &commit,
            json!({"calls": [], "result": "x".repeat(17_000)}),
            "16384",
        ),
    ] {
        curl.post(path, body).await.has_problem(400, "MALFORMED", words);
    }
    for query in ["", "?key=", "?key=a&key=b", "?id=1"] {
        curl.get(&format!("{TRANSACTIONS}{query}"))
            .await
            .has_problem(400, "MALFORMED", "key");
    }
    assert_eq!(wallet.received(), []);
    keyed
        .post(TRANSACTIONS, nested(64))
        .await
        .has(json!({"outcome": "committed"}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn each_refusal_counts_once_under_the_name_of_its_call() {
    let metrics = record_metrics();
    let (_cluster, curl) = single_node("").await;
    curl.key("k").post(TRANSACTIONS, "{").await;
    curl.key("k").post(TRANSACTIONS, VALID).await;
    curl.header("Origin: null").post(TRANSACTIONS, VALID).await;
    let counted = metrics.counter_deltas();
    for name in [
        "refusals_total{call=submit,reason=MALFORMED}",
        "refusals_total{call=submit,reason=UNKNOWN_PARTICIPANT}",
        "forbidden_total{call=Submit,role=none}",
    ] {
        assert_eq!(counted.get(name), Some(&1), "{name}: {counted:?}");
    }
}

#[tokio::test]
async fn an_unknown_method_of_grpc_is_refused_in_grpc() {
    let (_cluster, curl) = single_node("").await;
    let grpc = curl.with(&["--http2-prior-knowledge", "-H", "Content-Type: application/grpc"]);
    let refused = grpc.post("/unanimo.v2.Coordinator/Submit", "").await;
    assert_eq!((refused.status, &*refused.headers["grpc-status"]), (200, "12"));
}

/// Sends these bytes, and returns all that the node sends until it closes the connection.
async fn until_closed(address: &str, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut received = Vec::new();
    // A reset closes it, too.
    let _ = timeout(TIMEOUT * 2, stream.read_to_end(&mut received))
        .await
        .expect("a closed connection");
    String::from_utf8(received).unwrap()
}

#[tokio::test]
async fn huge_bodies_are_refused_before_their_end_and_silent_connections_are_closed() {
    let (cluster, _) = single_node("").await;
    let head = "POST /v1/transactions HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";
    let limit = 4 * 1024 * 1024;
    let cases = [
        (
            format!("{head}content-length: {}\r\n\r\n{{", limit + 1),
            "TOO_LARGE",
        ),
        (
            format!(
                "{head}transfer-encoding: chunked\r\n\r\nffffffff\r\n{}",
                " ".repeat(limit + 1)
            ),
            "TOO_LARGE",
        ),
        (format!("{head}content-length: 10\r\n\r\n{{"), "INCOMPLETE"),
        (head.to_owned(), ""),
        (
            "GET /v1/openapi.yaml HTTP/1.1\r\nhost: localhost\r\n\r\n".to_owned(),
            "200 OK",
        ),
    ];
    let address = cluster.address(0);
    let check = async |(request, words): &(String, &str)| {
        let received = until_closed(&address, request.as_bytes()).await;
        assert!(received.contains(words), "{words}: {received}");
    };
    futures::future::join_all(cases.iter().map(check)).await;
}

#[tokio::test]
async fn a_page_in_a_browser_can_neither_submit_nor_read() {
    let (cluster, curl) = single_node("").await;
    let wallet = voter(&cluster, "wallet", Vote::Yes).await;
    for (header, words) in [
        ("Origin: https://site.example", "browser"),
        ("Origin: null", "browser"),
        ("Sec-Fetch-Site: same-site", "browser"),
        ("Host: site.example:7101", "Host"),
        ("Host: localhost.site.example", "Host"),
    ] {
        let page = curl.key("k").header(header);
        page.post(TRANSACTIONS, VALID)
            .await
            .has_problem(403, "FORBIDDEN", words);
        page.get("/v1/transactions?key=k")
            .await
            .has_problem(403, "FORBIDDEN", words);
    }
    assert_eq!(
        curl.header("Host: site.example").get("/page/data").await.status,
        403
    );
    for path in ["/unanimo.v1.Coordinator/Submit", "/unanimo.v1.Admin/TakeSnapshot"] {
        let call = curl
            .header("Content-Type: application/grpc")
            .send("POST", path, &[0; 5])
            .await;
        assert_eq!(call.status, 403, "{call:?}");
    }
    assert_eq!(wallet.received(), []);
    for header in ["Sec-Fetch-Site: none", "Host: LOCALHOST:1", "Host: [::1]:7101"] {
        assert_eq!(
            curl.header(header).get("/v1/transactions?key=k").await.status,
            200
        );
    }
}
