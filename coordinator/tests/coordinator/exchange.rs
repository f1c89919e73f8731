//! Calls multiplexed on streams, from initiators and to participants, and unary calls to participants without
//! streams.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;
use tonic::Status;
use unanimo_core::Decision;
use unanimo_harness::eventually;
use unanimo_proto::v1::initiator_answer::Answer;
use unanimo_proto::v1::initiator_call::Call;
use unanimo_proto::{ErrorReason, Outcome, reason_of, v1};
use unanimo_transport::exchange::{InitiatorCall, Initiators, StreamClient};

use crate::cluster::{
    ReceivedMessage, TIMEOUT, TestCluster, TestParticipant, new_transaction, retry_if_slow, submit_request,
    until_known,
};

/// Returns an initiator with a stream to one node, and a list that collects the leader address from each of
/// the node's replies.
async fn initiator(
    cluster: &TestCluster,
    index: usize,
) -> (Arc<StreamClient<Initiators>>, Arc<Mutex<Vec<String>>>) {
    let client = cluster.coordinator(index).await;
    let named: Arc<Mutex<Vec<String>>> = Arc::default();
    let names = Arc::clone(&named);
    let caller = StreamClient::new(move |calls| {
        let (mut client, names) = (client.clone(), Arc::clone(&names));
        let note = move |answers: &v1::InitiatorAnswers| {
            names.lock().unwrap().push(answers.leader_address.clone());
        };
        async move {
            let answers = client.exchange(calls).await?.into_inner();
            Ok(answers.inspect_ok(note).boxed())
        }
        .boxed()
    });
    (Arc::new(caller), named)
}

async fn submit(caller: &StreamClient<Initiators>, request: v1::SubmitRequest) -> Result<Decision, Status> {
    let ask = || InitiatorCall {
        call: Call::Submit(request.clone()),
        until: Instant::now() + TIMEOUT,
        trace: None,
    };
    let single = async |_| panic!("every node has streams");
    match caller.call(ask, single).await? {
        Answer::Submitted(reply) => {
            assert_eq!(reply.transaction, request.transaction);
            Ok(Outcome::try_from(reply.outcome).unwrap().0)
        }
        other => panic!("{other:?}"),
    }
}

fn commits(participant: &TestParticipant) -> usize {
    let received = participant.received();
    received
        .iter()
        .filter(|message| matches!(message, ReceivedMessage::Commit { .. }))
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_to_any_node_carries_many_transactions_and_names_the_leader() {
    let cluster = TestCluster::start_with_rare_elections().await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let leader = cluster.leader().await;
    for index in [(leader + 1) % 3, leader] {
        let (caller, named) = initiator(&cluster, index).await;
        let submitted = (0..100).map(async |number| {
            let mut request = submit_request(new_transaction(), &[(&a, "debit"), (&b, "credit")]);
            if number == 50 {
                request.branches.clear();
            }
            let answer = until_known(async || submit(&caller, request.clone()).await).await;
            (number, answer)
        });
        for (number, answer) in join_all(submitted).await {
            match answer {
                Ok(decision) => assert!(decision.is_commit() && number != 50, "{number}: {decision}"),
                // Only the malformed request fails.
                Err(error) => assert_eq!((number, reason_of(&error)), (50, Some(ErrorReason::Malformed))),
            }
        }
        let expected = if index == leader {
            String::new()
        } else {
            cluster.address(leader)
        };
        let named = named.lock().unwrap();
        assert!(
            named.iter().all(|name| *name == expected),
            "{named:?}, expected {expected:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_carries_aborts() {
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let ((caller, _), transaction) = (initiator(&cluster, 0).await, new_transaction());
    let abort = || InitiatorCall {
        call: Call::Abort(v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.into(),
            participants: vec!["a".to_owned()],
            ..Default::default()
        }),
        until: Instant::now() + TIMEOUT,
        trace: None,
    };
    let answer = until_known(async || {
        caller
            .call(abort, async |_| panic!("every node has streams"))
            .await
    });
    let Answer::Aborted(reply) = answer.await.unwrap() else {
        panic!("the answer belongs to another call");
    };
    assert!(!Outcome::try_from(reply.outcome).unwrap().0.is_commit());
    eventually("the Abort is delivered", async || a.received().pop()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_without_streams_gets_unary_calls() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|behaviour| behaviour.has_streams = false);
    for _ in 0..20 {
        let result = cluster
            .submit_at(cluster.leader().await, new_transaction(), &[(&a, "x"), (&b, "y")])
            .await;
        assert_eq!(result.unwrap(), Decision::Commit);
    }
    eventually("all Commits are delivered", async || {
        (commits(&a) >= 20 && commits(&b) >= 20).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_does_not_wait_for_clients_to_close_their_streams() {
    let mut cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    // Stops a follower, because a leader would first hand over the leadership, which may take as long as the
    // shutdown timeout for streams.
    let follower = (cluster.leader().await + 1) % 3;
    retry_if_slow(Duration::from_secs(4), async || {
        let took = time_to_stop(&mut cluster, follower, &a).await;
        cluster.start_node(follower);
        (took, ())
    })
    .await;
}

/// How long a node with an open stream takes to stop.
async fn time_to_stop(cluster: &mut TestCluster, index: usize, a: &TestParticipant) -> Duration {
    let (caller, _) = initiator(cluster, index).await;
    let request = || submit_request(new_transaction(), &[(a, "x")]);
    let result = until_known(async || submit(&caller, request()).await).await;
    assert_eq!(result.unwrap(), Decision::Commit);
    let begun = Instant::now();
    cluster.stop_node(index).await;
    let took = begun.elapsed();
    assert!(submit(&caller, request()).await.is_err());
    took
}
