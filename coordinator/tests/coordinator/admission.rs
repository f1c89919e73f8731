//! The leader sends operations only when their members can take them, and in an order without deadlocks.

use tokio::task::{JoinHandle, JoinSet};
use unanimo_core::{AbortReason, Decision, Members, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_proto::v1::member_status::State;
use unanimo_proto::{ErrorReason, Outcome, reason_of, retry_after, v1};

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, submit_request, submit_until_decided,
};
use crate::inquiry::{inquire_one, inquiry};

fn prepare(transaction: TransactionId) -> ReceivedMessage {
    ReceivedMessage::prepare(transaction, Some("x"))
}

async fn submit(
    cluster: &TestCluster,
    members: [&TestParticipant; 2],
) -> (TransactionId, JoinHandle<v1::SubmitReply>) {
    let transaction = new_transaction();
    let request = submit_request(transaction, &members.map(|member| (member, "x")));
    (
        transaction,
        submit_until_decided(&cluster.coordinator(0).await, request),
    )
}

async fn decision(reply: JoinHandle<v1::SubmitReply>) -> Decision {
    Outcome::try_from(reply.await.unwrap().outcome).unwrap().0
}

/// Submits with a short voting timeout.
async fn time_out(cluster: &TestCluster, members: [&TestParticipant; 2]) -> (TransactionId, Decision) {
    let transaction = new_transaction();
    let request = v1::SubmitRequest {
        voting_timeout_ms: 500,
        ..submit_request(transaction, &members.map(|member| (member, "x")))
    };
    (
        transaction,
        decision(submit_until_decided(&cluster.coordinator(0).await, request)).await,
    )
}

/// Empty unless the leader runs the transaction.
async fn member_states(cluster: &TestCluster, transaction: TransactionId) -> Vec<State> {
    let request = v1::GetTransactionsRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        ..Default::default()
    };
    let known = cluster
        .admin(0)
        .await
        .get_transactions(request)
        .await
        .unwrap()
        .into_inner();
    let members = known.transactions.iter().flat_map(|known| &known.members);
    members.map(v1::MemberStatus::state).collect()
}

fn missing(member: &TestParticipant) -> Decision {
    let missing = Members::from([member.name().clone()]);
    Decision::Abort(AbortReason::DeadlinePassed { missing })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_transaction_asks_its_members_at_once_and_the_next_ones_ask_in_turn() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    a.change(|a| a.vote = None);
    let (alone, first) = submit(&cluster, [&a, &b]).await;
    b.until_received(&prepare(alone)).await;

    let (in_turn, second) = submit(&cluster, [&b, &a]).await;
    a.until_received(&prepare(in_turn)).await;
    let (late, aborted) = time_out(&cluster, [&a, &b]).await;
    assert_eq!(aborted, missing(&a));
    b.until_received(&ReceivedMessage::abort(late)).await;
    assert!(!b.received().contains(&prepare(in_turn)) && !b.received().contains(&prepare(late)));

    assert_eq!(
        member_states(&cluster, in_turn).await,
        [State::NotVoted, State::NotAsked]
    );

    a.change(|a| a.vote = Some(Vote::Yes));
    assert_eq!(
        [decision(first).await, decision(second).await],
        [Decision::Commit, Decision::Commit]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_wait_for_a_dead_member_without_asking_the_others() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let dead = TestParticipant::down(&cluster, "dead").await;
    assert_eq!(time_out(&cluster, [&a, &dead]).await.1, missing(&dead));

    // More than a window holds.
    let mut waiting = Vec::new();
    for _ in 0..100 {
        waiting.push(submit(&cluster, [&a, &dead]).await);
    }
    let (late, aborted) = time_out(&cluster, [&a, &dead]).await;
    assert_eq!(aborted, missing(&dead));
    assert_eq!(
        decision(submit(&cluster, [&a, &b]).await.1).await,
        Decision::Commit
    );
    let mut unasked = waiting.iter().map(|(transaction, _)| *transaction).chain([late]);
    assert!(unasked.all(|transaction| !a.received().contains(&prepare(transaction))));

    let _restarted = TestParticipant::start_at("dead", dead.address()).await;
    for (_, reply) in waiting {
        assert_eq!(decision(reply).await, Decision::Commit);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_fit_is_refused_with_a_hint_and_reaches_no_member() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let full = TestParticipant::start(&cluster, "full").await;
    full.change(|full| full.vote = None);
    let mut calls = JoinSet::new();
    for _ in 0..200 {
        let (mut client, transaction) = (cluster.coordinator(0).await, new_transaction());
        let request = submit_request(transaction, &[(&a, "x"), (&full, "x")]);
        calls.spawn(async move { (transaction, client.submit(request).await) });
    }
    let (refused, answer) = calls.join_next().await.unwrap().unwrap();
    let error = answer.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::Overloaded), "{error}");
    assert!(
        retry_after(&error).is_some() && error.message().contains("participant full"),
        "{error}"
    );
    assert_eq!(
        decision(submit(&cluster, [&a, &b]).await.1).await,
        Decision::Commit
    );
    assert!(!a.received().contains(&prepare(refused)) && !full.received().contains(&prepare(refused)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_transaction_leaves_its_queue_when_a_member_is_in_doubt() {
    let cluster = TestCluster::start(1).await;
    let (a, dead) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::down(&cluster, "dead").await,
    );
    assert_eq!(time_out(&cluster, [&a, &dead]).await.1, missing(&dead));
    let (waiting, _reply) = submit(&cluster, [&a, &dead]).await;
    wait_until("an active transaction", async || {
        !member_states(&cluster, waiting).await.is_empty()
    })
    .await;
    assert!(!a.received().contains(&prepare(waiting)));
    inquire_one(&cluster, 0, &a, inquiry(waiting, &[(&a, "x"), (&dead, "x")])).await;
    a.until_received(&prepare(waiting)).await;
}
