//! Interactive transactions, and aborts that initiators request.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use unanimo_client::Client;
use unanimo_harness::{Proxy, eventually};

use crate::cluster::{
    ReceivedMessage, TIMEOUT, TestCluster, TestParticipant, new_transaction, participant, submit_request,
    until_known,
};
use crate::inquiry::{inquire_one, inquiry};
use unanimo_core::{AbortReason, Decision, Members, TransactionId};
use unanimo_proto::v1::{self, inquiry_answer::Answer};

#[tokio::test(flavor = "multi_thread")]
async fn interactive_transactions_commit_and_abort() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let mut client = cluster.coordinator(1).await;
    let begin = v1::BeginRequest {
        spare_ids: 0,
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

/// A client behind a proxy, which has begun one transaction. Also returns the id of that one.
async fn client_with_spare_ids(cluster: &TestCluster) -> (Client, Proxy, TransactionId) {
    let proxy = Proxy::start(&cluster.address(0)).await;
    let client = Client::connect("test".parse().unwrap(), [proxy.address()]).unwrap();
    let first = client.begin(TIMEOUT).await.unwrap().transaction();
    (client, proxy, first)
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_begin_without_a_round_trip_and_follow_the_clock_of_the_cluster() {
    let mut cluster = TestCluster::stopped(1, "");
    cluster.clock(0).shift(-3_600_000);
    cluster.start_node(0);
    TestParticipant::start(&cluster, "a").await;
    let members: Members = [participant("a")].into_iter().collect();
    let (client, _proxy, first) = client_with_spare_ids(&cluster).await;
    let (began, mut ids) = (Instant::now(), BTreeSet::from([first]));
    while ids.len() < 50 {
        // A call that needs the network is not ready at its first poll.
        let at_once = eventually("a spare id", async || {
            let begun = client.begin(TIMEOUT).now_or_never();
            if begun.is_none() {
                client.begin(TIMEOUT).await.unwrap();
            }
            begun
        });
        let id = at_once.await.unwrap().transaction();
        assert!(ids.insert(id), "{id} is used twice");
        let lead = id.timestamp().since(first.timestamp());
        assert!(lead < began.elapsed() + TIMEOUT, "{lead:?}");
        let aborted = client.abort(id, &members, TIMEOUT).await.unwrap();
        assert_eq!(aborted, Decision::Abort(AbortReason::Requested));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_transaction_begins_once_a_client_has_missed_the_cluster() {
    let cluster = TestCluster::start(1).await;
    let (client, proxy, first) = client_with_spare_ids(&cluster).await;
    proxy.set_up(false);
    let short = Duration::from_millis(100);
    client.abort(first, &Members::new(), short).await.unwrap_err();
    assert!(client.begin(short).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn spare_ids_count_towards_the_rate_limit_and_leave_half_of_it() {
    let cluster = TestCluster::start_with(1, "[limits]\nbegins_per_second = 10\n").await;
    let mut node = cluster.coordinator(0).await;
    let (began, mut issued) = (Instant::now(), Vec::new());
    for _ in 0..5 {
        let (cluster, spare_ids) = ("test".to_owned(), u32::MAX);
        let reply = node.begin(v1::BeginRequest { cluster, spare_ids }).await;
        issued.push(1 + reply.unwrap().into_inner().spare_ids.len());
    }
    assert_eq!(issued[0], 5);
    let limit = 10.0 + 10.0 * began.elapsed().as_secs_f64();
    assert!(issued.iter().sum::<usize>() as f64 <= limit, "{issued:?}");
}
