//! Interactive transactions, with the reports that a participant's library would write.

use serde_json::{Value, json};
use unanimo_core::{CallNumber, Generation, TransactionId, Vote};
use unanimo_proto::{BranchReport, BranchState, CallWork, Context};

use super::curl::Exchange;
use super::{Curl, TRANSACTIONS, single_node, voter};
use crate::cluster::{ReceivedMessage, participant};

/// The header `unanimo-branch` of the reply to a call.
pub(super) fn report(transaction: TransactionId, name: &str, call: u32, state: BranchState) -> String {
    let work = CallWork {
        call: CallNumber::new(call),
        operations: u32::from(state == BranchState::Joined),
    };
    let report = BranchReport {
        cluster: "test".parse().unwrap(),
        transaction,
        participant: participant(name),
        generation: Generation(1),
        state,
        work,
    };
    report.to_wire()
}

pub(super) fn joined(transaction: TransactionId, name: &str, call: u32) -> Value {
    json!({"status": 200, "branch": report(transaction, name, call, BranchState::Joined)})
}

async fn begin(curl: &Curl) -> (TransactionId, Exchange) {
    let begun = curl
        .post("/v1/transactions/begin", json!({"timeout_ms": 5000}))
        .await;
    (begun.text("transaction").parse().unwrap(), begun)
}

async fn end(curl: &Curl, id: TransactionId, verb: &str, body: &Value) -> Exchange {
    curl.post(&format!("{TRANSACTIONS}/{id}/{verb}"), body).await
}

#[tokio::test]
async fn one_of_two_attempts_under_a_key_commits_with_its_receipts_and_its_result() {
    let (cluster, curl) = single_node("").await;
    let stock = voter(&cluster, "stock", Vote::yes(3)).await;
    let keyed = curl.key("k");
    let ((id, begun), (rival, _)) = (begin(&keyed).await, begin(&keyed).await);
    let context = Context::from_wire(&begun.text("context"), &"test".parse().unwrap()).unwrap();
    assert_eq!((context.transaction, context.remaining.as_millis()), (id, 5000));
    let ignored = json!({"status": 404, "branch": report(id, "other", 2, BranchState::Untouched)});
    let calls = [joined(id, "stock", 1), ignored, joined(id, "stock", 3)];
    let committed = end(
        &keyed,
        id,
        "commit",
        &json!({"calls": calls, "result": {"order": 7}}),
    )
    .await;
    let committed =
        committed.has(json!({"outcome": "committed", "results": {"stock": 3}, "result": {"order": 7}}));
    let receipt = stock.receipt.lock().unwrap().clone().unwrap();
    assert!(
        receipt.calls.iter().map(|call| call.number[0]).eq([1, 3]),
        "{receipt:?}"
    );

    let late = json!({"calls": [joined(rival, "stock", 1)], "result": {"order": 8}});
    assert_eq!(end(&keyed, rival, "commit", &late).await.body, committed.body);
    stock.until_received(&ReceivedMessage::abort(rival)).await;
    let doomed = end(&keyed, rival, "commit", &json!({"calls": [{}]})).await;
    assert_eq!(doomed.body, committed.body);
    assert_eq!(begin(&keyed).await.1.body, committed.body);
    end(&curl, id, "abort", &json!({}))
        .await
        .has(json!({"outcome": "committed"}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_call_that_has_failed_turns_the_commit_into_an_abort() {
    let (cluster, curl) = single_node("").await;
    let stock = voter(&cluster, "stock", Vote::Yes).await;
    let keyed = curl.key("k");
    type Reply = fn(TransactionId) -> Value;
    fn branch(id: TransactionId) -> String {
        report(id, "stock", 2, BranchState::Joined)
    }
    let cases: [(Reply, &str); 6] = [
        (|_| json!({}), "work_lost"),
        (|_| json!({"status": 200}), "failed"),
        (|_| json!({"status": 503, "branch": null}), "busy"),
        (|id| json!({"status": 500, "branch": branch(id)}), "failed"),
        (
            |id| json!({"status": 200, "grpc_status": 14, "branch": branch(id)}),
            "busy",
        ),
        (|id| joined(id, "stock", 1), "failed"),
    ];
    for (second, cause) in cases {
        let (id, _) = begin(&keyed).await;
        let body = json!({"calls": [joined(id, "stock", 1), second(id)]});
        let aborted = end(&keyed, id, "commit", &body).await;
        let aborted = aborted.has(json!({"outcome": "aborted", "cause": cause, "final": false}));
        assert_eq!(end(&keyed, id, "commit", &body).await.body, aborted.body);
        stock.until_received(&ReceivedMessage::abort(id)).await;
    }
    curl.get("/v1/transactions?key=k")
        .await
        .has(json!({"outcome": "unused"}));
    curl.check_openapi(&[]).await;
}

#[tokio::test]
async fn a_refusal_is_the_answer_of_a_key_unless_an_accident_may_have_caused_it() {
    let (cluster, curl) = single_node("").await;
    let _stock = voter(&cluster, "stock", Vote::busy("a lock")).await;
    let keyed = curl.key("k");
    let (first, _) = begin(&keyed).await;
    let busy = end(
        &keyed,
        first,
        "commit",
        &json!({"calls": [joined(first, "stock", 1)]}),
    )
    .await;
    busy.has(json!({"outcome": "aborted", "may_pass": true, "final": false}));

    let refuse = async |status: u16| {
        let (id, begun) = begin(&keyed).await;
        assert_eq!(begun.text("after"), first.to_string());
        let call = json!({"status": status, "branch": report(id, "stock", 1, BranchState::Untouched)});
        end(
            &keyed,
            id,
            "abort",
            &json!({"calls": [call], "refusal": ["sold out"], "after": first.to_string()}),
        )
        .await
    };
    refuse(503)
        .await
        .has(json!({"cause": "busy", "final": false, "refusal": null}));
    let refused = refuse(404)
        .await
        .has(json!({"cause": "refused", "final": true, "refusal": ["sold out"]}));
    assert_eq!(begin(&keyed).await.1.body, refused.body);

    let (id, _) = begin(&curl).await;
    let plain = curl.post(&format!("{TRANSACTIONS}/{id}/abort"), "").await;
    plain.has(json!({"outcome": "aborted", "cause": "requested"}));
    curl.check_openapi(&[]).await;
}
