//! Provokes every status that the OpenAPI file documents for an operation.

use serde_json::json;
use unanimo_core::{Timestamp, TransactionId, Vote};
use unanimo_harness::eventually;

use super::interactive::joined;
use super::{TRANSACTIONS, set_vote, single_node, voter};
use crate::cluster::{TestCluster, new_transaction};

/// The method, the path and the body of a valid request for each operation on transactions.
fn requests(id: TransactionId, member: &str) -> [(&'static str, String, String); 6] {
    let calls = json!({"calls": [joined(id, member, 1)]}).to_string();
    let submit = json!({"branches": {member: 1}, "transaction": id.to_string()});
    [
        ("POST", TRANSACTIONS.to_owned(), submit.to_string()),
        ("POST", format!("{TRANSACTIONS}/{id}/commit"), calls.clone()),
        ("POST", format!("{TRANSACTIONS}/{id}/abort"), calls),
        ("GET", format!("{TRANSACTIONS}/{id}"), String::new()),
        ("GET", format!("{TRANSACTIONS}?key=k"), String::new()),
        ("POST", format!("{TRANSACTIONS}/begin"), "{}".to_owned()),
    ]
}

#[tokio::test]
async fn the_file_describes_every_route_and_the_node_gives_every_status() {
    let (cluster, curl) = single_node("[limits]\nin_flight = 1\nbegins_per_second = 1\n").await;
    let wallet = voter(&cluster, "wallet", Vote::Yes).await;
    let mut leaderless = TestCluster::stopped(3, "");
    leaderless.start_node(0);
    let identity = |value: &str| curl.header(&format!("unanimo-cluster-identity: {value}"));
    let huge = " ".repeat(4 * 1024 * 1024 + 1);
    let old = TransactionId::new(Timestamp::from_unix_ms(1_000_000), 1);
    for index in 0..6 {
        let (method, path, body) = &requests(new_transaction(), "wallet")[index];
        let mut callers = vec![
            (curl.clone(), 200),
            (identity("x"), 400),
            (curl.header("Origin: null"), 403),
            (identity(&"1".repeat(32)), 412),
            (curl.at(format!("http://{}", leaderless.address(0))), 503),
        ];
        if *method == "POST" {
            callers.push((curl.header("Content-Type: text/plain"), 415));
            curl.post(path, &huge)
                .await
                .has_problem(413, "TOO_LARGE", "4194304");
        }
        for (caller, status) in callers {
            caller
                .until(method, path, body.as_bytes(), |reply| reply.status == status)
                .await;
        }
    }
    for (method, path, body) in &requests(old, "wallet")[..4] {
        let expired = curl.send(method, path, body.as_bytes()).await;
        expired
            .has_problem(410, "EXPIRED", "expired")
            .has(json!({"effect": "unknown"}));
    }
    for (_, path, body) in &requests(new_transaction(), "nobody")[..3] {
        curl.post(path, body)
            .await
            .has_problem(422, "UNKNOWN_PARTICIPANT", "nobody");
    }

    set_vote(&wallet, None);
    for index in [0, 1, 5] {
        // Requests that wait for a vote fill the limit, although their callers have left.
        eventually("an overload", async || {
            let (method, path, body) = &requests(new_transaction(), "wallet")[index];
            let reply = curl
                .with(&["--max-time", "1"])
                .once(method, path, body.as_bytes())
                .await;
            reply.ok().filter(|reply| reply.status == 429)
        })
        .await;
    }
    set_vote(&wallet, Some(Vote::Yes));

    assert_eq!(curl.get("/v1/openapi.yaml").await.body, unanimo_proto::OPENAPI);
    curl.header("Origin: null").get("/v1/openapi.yaml").await;
    curl.get("/")
        .await
        .has_problem(404, "UNKNOWN_PATH", "POST /v1/transactions");
    let wrong = curl.send("PUT", TRANSACTIONS, b"{}").await;
    assert_eq!(
        wrong.has_problem(405, "UNKNOWN_METHOD", "POST").headers["allow"],
        "POST, GET"
    );
    curl.check_openapi(&["--complete"]).await;
}
