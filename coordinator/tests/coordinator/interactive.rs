//! Interactive transactions, and aborts that initiators request.

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, submit_request, until_known,
};
use crate::inquiry::{inquire_one, inquiry};
use unanimo_core::{AbortReason, Decision};
use unanimo_proto::v1::{self, inquiry_answer::Answer};

#[tokio::test(flavor = "multi_thread")]
async fn interactive_transactions_commit_and_abort() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let mut client = cluster.coordinator(1).await;
    let begin = v1::BeginRequest {
        cluster: "test".to_owned(),
    };
    let begun = until_known(async || client.begin(begin.clone()).await).await;
    let begun = begun.unwrap().into_inner();
    let request = v1::CommitTransactionRequest {
        cluster: "test".to_owned(),
        transaction: begun.transaction.clone(),
        participants: vec!["a".to_owned()],
        voting_timeout_ms: 60_000,
        ..Default::default()
    };
    let reply = until_known(async || client.commit(request.clone()).await).await;
    let reply = reply.unwrap().into_inner();
    assert_eq!(
        unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0,
        Decision::Commit
    );
    // An abort after the commit has no effect.
    let too_late = v1::AbortTransactionRequest {
        cluster: "test".to_owned(),
        transaction: begun.transaction,
        participants: vec!["a".to_owned()],
        attempt: Default::default(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let reply = until_known(async || client.abort(too_late.clone()).await).await;
    let reply = reply.unwrap().into_inner();
    assert_eq!(
        unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0,
        Decision::Commit
    );

    let t = new_transaction();
    let request = v1::AbortTransactionRequest {
        cluster: "test".to_owned(),
        transaction: t.to_string(),
        participants: vec!["a".to_owned()],
        attempt: Default::default(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let reply = until_known(async || client.abort(request.clone()).await).await;
    let reply = reply.unwrap().into_inner();
    let result = unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0;
    assert_eq!(result, Decision::Abort(AbortReason::Requested));
    a.until_received(&ReceivedMessage::abort(t)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_of_an_unknown_transaction_is_final_for_every_request_under_its_id() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let requested = Decision::Abort(AbortReason::Requested);
    for named in [vec![], vec!["a".to_owned()], vec!["a".to_owned(), "b".to_owned()]] {
        // The leader does not know the transaction, as after a crash of the leader that ran it.
        let t = new_transaction();
        let request = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: t.to_string(),
            participants: named,
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        let mut client = cluster.coordinator(0).await;
        let aborted = until_known(async || client.abort(request.clone()).await);
        aborted.await.unwrap();
        let branches = [(&a, "x"), (&b, "y")];
        let result = cluster.submit_at(0, t, &branches).await.unwrap();
        assert_eq!(result, requested);
        // A request with an idempotency key gets the same outcome.
        let mut keyed = submit_request(t, &branches);
        keyed.idempotency_key = format!("key of {t}");
        let reply = until_known(async || client.submit(keyed.clone()).await).await;
        let reply = reply.unwrap().into_inner();
        assert_eq!(
            unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0,
            requested
        );
        let commit = v1::CommitTransactionRequest {
            cluster: "test".to_owned(),
            transaction: t.to_string(),
            participants: vec!["b".to_owned()],
            voting_timeout_ms: 60_000,
            ..Default::default()
        };
        let reply = until_known(async || client.commit(commit.clone()).await).await;
        let reply = reply.unwrap().into_inner();
        assert_eq!(
            unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0,
            requested
        );
        let result = inquire_one(&cluster, 0, &b, inquiry(t, &branches)).await;
        assert!(matches!(result, Answer::Aborted(_)), "{result:?}");
    }
}
