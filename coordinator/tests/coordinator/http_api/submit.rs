//! One-shot transactions, their attempts, and lookups.

use serde_json::json;
use unanimo_core::{Output, Reason, Vote};
use unanimo_harness::{SmallDisk, eventually};

use super::{Curl, TRANSACTIONS, prepared, set_vote, single_node, voter};
use crate::cluster::{TestCluster, new_transaction};
use crate::disk_space::cluster_on;

#[tokio::test]
async fn the_same_json_is_the_same_request_at_every_node_and_in_both_versions_of_http() {
    let cluster = TestCluster::start(3).await;
    let exact = r#"{"cents":123456789012345678901234567890.10}"#;
    let wallet = voter(&cluster, "wallet", Vote::YesWith(Output::new(exact))).await;
    let ledger = voter(&cluster, "ledger", Vote::YesWith(Output::new(&b"\xff\0"[..]))).await;
    let curl = Curl::new(&cluster.address((cluster.leader().await + 1) % 3));
    let first = r#"{"branches": {"ledger": [1.0, 1E+2, -0, null], "wallet/debit":
        {"z": {"b": 18446744073709551617, "a": 0.1000000000000000055}, "\u0061": "\u00e9\/\n"}}}"#;
    let second = "\u{feff} {\"branches\":{\"wallet/debit\":{\"a\":\"é/\\u000a\",\r\n\
        \"z\":{\"a\":0.1000000000000000055,\"b\":18446744073709551617}},\"ledger\":[1.0,1E+2,-0,null]}}";
    let committed = curl.key("a+b \"c\"").post(TRANSACTIONS, first).await;
    let id = committed.text("transaction");
    let results = format!(r#""results":{{"wallet":{exact}}},"results_base64":{{"ledger":"/wA="}}"#);
    assert_eq!(
        committed.body,
        format!("{{\"outcome\":\"committed\",\"transaction\":\"{id}\",{results}}}\n")
    );
    let before = prepared(&wallet);
    for index in 0..3 {
        let node = curl.at(format!("http://{}", cluster.address(index)));
        for (option, version) in [("--http1.1", "HTTP/1.1"), ("--http2-prior-knowledge", "HTTP/2")] {
            let node = node.with(&[option]);
            let windows = node.header("Content-Type: Application/JSON; charset=\"UTF-8\"");
            for reply in [
                windows.key(r#""a+b \"c\"""#).post(TRANSACTIONS, second).await,
                node.get("/v1/transactions?key=a%2Bb+%22c%22").await,
                node.get(&format!("{TRANSACTIONS}/{id}")).await,
            ] {
                assert_eq!((reply.version.as_str(), &reply.body), (version, &committed.body));
            }
        }
    }
    assert_eq!(prepared(&wallet), before);
    let debit = r#"{"debit":{"a":"é/\n","z":{"a":0.1000000000000000055,"b":18446744073709551617}}}"#;
    assert!(before.contains(&(id.clone(), debit.to_owned())), "{before:?}");
    assert!(prepared(&ledger).contains(&(id, "[1.0,1E+2,-0,null]".to_owned())));

    let other = first.replace("18446744073709551617", "18446744073709551616");
    let reused = curl.key("a+b \"c\"").post(TRANSACTIONS, other).await;
    let reused = reused.has_problem(422, "REQUEST_MISMATCH", "GET /v1/transactions?key=");
    reused.has(json!({"effect": "unknown"}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_cause_that_may_pass_is_retried_by_the_node_and_never_an_outcome() {
    let (cluster, curl) = single_node("").await;
    let wallet = voter(&cluster, "wallet", Vote::busy("a lock")).await;
    let (keyed, body) = (
        curl.key("k"),
        json!({"branches": {"wallet": 1}, "timeout_ms": 1000}),
    );
    let text = body.to_string();
    // One request makes several attempts, unless the machine stalls.
    let busy = eventually("several attempts in one request", async || {
        let before = prepared(&wallet).len();
        let reply = keyed.once("POST", TRANSACTIONS, text.as_bytes()).await.unwrap();
        assert_eq!(reply.status, 503, "{reply:?}");
        let is_busy = reply.json()["last_attempt"]["cause"] == "busy";
        (is_busy && prepared(&wallet).len() >= before + 3).then_some(reply)
    })
    .await;
    busy.has_problem(503, "NOT_YET", "a lock");
    let latest = curl.until("GET", "/v1/transactions?key=k", b"", |reply| {
        reply.json()["outcome"] == "aborted"
    });
    latest.await.has(json!({"may_pass": true, "final": false}));

    // Another request, such as a late copy of an earlier one, does not take the key over.
    let other = keyed
        .post(
            TRANSACTIONS,
            json!({"branches": {"wallet": 2}, "timeout_ms": 1000}),
        )
        .await;
    other.has_problem(422, "REQUEST_MISMATCH", "another request");
    assert!(prepared(&wallet).iter().all(|(_, operation)| operation == "1"));

    // Without a key there is one attempt, and its abort is the outcome.
    let once = json!({"branches": {"wallet": 1}, "transaction": new_transaction().to_string()});
    let aborted = curl.post(TRANSACTIONS, &once).await;
    let aborted = aborted.has(json!({"outcome": "aborted", "may_pass": true, "participant": "wallet"}));

    set_vote(&wallet, Some(Vote::Yes));
    keyed
        .post(TRANSACTIONS, body)
        .await
        .has(json!({"outcome": "committed", "results": {}}));
    assert_eq!(curl.post(TRANSACTIONS, once).await.body, aborted.body);
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_failure_stands_until_a_request_names_it_and_a_refusal_stands_for_good() {
    let (cluster, curl) = single_node("").await;
    let wallet = voter(
        &cluster,
        "wallet",
        Reason::failed("no such column ".repeat(60)).into(),
    )
    .await;
    let (keyed, body) = (curl.key("k"), json!({"branches": {"wallet": 1}}));
    let failed = keyed.post(TRANSACTIONS, &body).await;
    let failed =
        failed.has(json!({"outcome": "aborted", "cause": "failed", "may_pass": false, "final": false}));

    set_vote(&wallet, Some(Vote::refuse(json!({"missing": 5}))));
    let before = prepared(&wallet);
    assert_eq!(keyed.post(TRANSACTIONS, &body).await.body, failed.body);
    assert_eq!(prepared(&wallet), before);
    let next = json!({"branches": {"wallet": 2}, "after": failed.text("transaction")});
    let refused = keyed.post(TRANSACTIONS, &next).await;
    let refused = refused
        .has(json!({"cause": "refused", "final": true, "participant": "wallet", "refusal": {"missing": 5}}));

    set_vote(&wallet, Some(Vote::Yes));
    let further = json!({"branches": {"wallet": 2}, "after": refused.text("transaction")});
    for request in [next, further] {
        assert_eq!(keyed.post(TRANSACTIONS, request).await.body, refused.body);
    }
    assert_eq!(curl.get("/v1/transactions?key=k").await.body, refused.body);

    set_vote(&wallet, Some(Reason::refused_with("no", Output::new("{")).into()));
    let binary = curl.key("binary").post(TRANSACTIONS, body).await;
    binary.has(json!({"message": "no", "refusal": null, "refusal_base64": "ew=="}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_key_is_unused_then_undecided_and_only_a_header_changes_after_the_commit() {
    let (cluster, curl) = single_node("").await;
    let wallet = voter(&cluster, "wallet", Vote::Yes).await;
    set_vote(&wallet, None);
    wallet.change(|now| now.acknowledges = false);
    let look_up = "/v1/transactions?key=k";
    curl.get(look_up)
        .await
        .has(json!({"outcome": "unused", "key": "k"}));
    let (keyed, body) = (curl.key("k"), json!({"branches": {"wallet": 1}}));
    let vote_late = async {
        let undecided = curl
            .until("GET", look_up, b"", |reply| {
                reply.json()["outcome"] == "undecided"
            })
            .await;
        assert!(undecided.json()["transaction"].is_string());
        set_vote(&wallet, Some(Vote::Yes));
    };
    let (first, ()) = tokio::join!(keyed.post(TRANSACTIONS, &body), vote_late);
    assert_eq!(first.headers["unanimo-unapplied"], "wallet");
    wallet.change(|now| now.acknowledges = true);
    let is_applied = |reply: &super::curl::Exchange| {
        reply.status == 200 && !reply.headers.contains_key("unanimo-unapplied")
    };
    let pinned = keyed.header(&format!(
        "unanimo-cluster-identity: {}",
        first.headers["unanimo-cluster-identity"]
    ));
    let later = pinned
        .until("POST", TRANSACTIONS, body.to_string().as_bytes(), is_applied)
        .await;
    assert_eq!(later.body, first.body);
    let unknown = curl.get(&format!("{TRANSACTIONS}/{}", new_transaction())).await;
    unknown.has(json!({"outcome": "undecided"}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_low_disk_is_a_problem_without_effect_and_with_a_retry_hint() {
    let disks = [SmallDisk::of_mib(256)];
    let cluster = cluster_on(&disks).await;
    let _wallet = voter(&cluster, "wallet", Vote::Yes).await;
    disks[0].leave_free(50);
    let body = br#"{"branches": {"wallet": 1}}"#;
    let refused = eventually("a refusal", async || {
        let curl = Curl::new(&cluster.address(0)).key(&new_transaction().to_string());
        let reply = curl.once("POST", TRANSACTIONS, body).await.ok()?;
        (reply.json()["reason"] == "DISK_LOW").then_some(reply)
    });
    let refused = refused
        .await
        .has_problem(503, "DISK_LOW", "the disk of node n1 is low");
    assert_eq!(refused.has(json!({"effect": "none"})).headers["retry-after"], "1");
}
