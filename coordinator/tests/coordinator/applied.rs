//! The answer to a committed transaction waits until its members have applied it, and names those that have
//! not in time.

use std::time::{Duration, Instant};

use tonic::Request;
use unanimo_core::coordinator::MAX_APPLIED_WAIT;
use unanimo_core::{Decision, Members};
use unanimo_harness::eventually;
use unanimo_proto::{Outcome, v1};

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, submit_request, until_known,
};

/// The members that the answer to a committed transaction names. None if it has not waited.
fn named(outcome: Option<v1::Outcome>) -> Option<Members> {
    assert_eq!(Outcome::try_from(outcome.clone()).unwrap().0, Decision::Commit);
    outcome.unwrap().unapplied().unwrap()
}

fn only(participant: &TestParticipant) -> Option<Members> {
    Some(Members::from([participant.name().clone()]))
}

async fn submit(cluster: &TestCluster, index: usize, request: &v1::SubmitRequest) -> v1::SubmitReply {
    let mut client = cluster.coordinator(index).await;
    let reply = until_known(async || client.submit(request.clone()).await).await;
    reply.unwrap().into_inner()
}

/// Repeats a call until its answer names these members. A stall of the machine can make it name more, but any
/// answer that names a member must have waited for it.
async fn until_named(expected: Option<Members>, mut call: impl AsyncFnMut() -> Option<v1::Outcome>) {
    eventually(&format!("an answer that names {expected:?}"), async || {
        let begun = Instant::now();
        let found = named(call().await).expect("the answer has not waited");
        assert!(
            found.is_empty() || begun.elapsed() >= MAX_APPLIED_WAIT,
            "{found:?}"
        );
        assert!(
            expected.iter().all(|expected| expected.is_subset(&found)),
            "{found:?}"
        );
        (Some(found) == expected).then_some(())
    })
    .await;
}

/// A participant that acknowledges, and one that votes but takes no decision.
async fn one_here_and_one_away(cluster: &TestCluster) -> [TestParticipant; 2] {
    let here = TestParticipant::start(cluster, "here").await;
    let away = TestParticipant::start(cluster, "away").await;
    away.change(|now| now.acknowledges = false);
    [here, away]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_names_a_member_that_is_away_until_it_is_back() {
    let cluster = TestCluster::start(3).await;
    let [here, away] = one_here_and_one_away(&cluster).await;
    let keyed = || v1::SubmitRequest {
        idempotency_key: "order 1".to_owned(),
        ..submit_request(new_transaction(), &[(&here, "x"), (&away, "y")])
    };
    for index in 0..3 {
        until_named(only(&away), async || {
            submit(&cluster, index, &keyed()).await.outcome
        })
        .await;
    }
    away.change(|now| now.acknowledges = true);
    until_named(Some(Members::new()), async || {
        submit(&cluster, 0, &keyed()).await.outcome
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interactive_commits_late_aborts_and_queries_wait_too() {
    let cluster = TestCluster::start(1).await;
    let [here, away] = one_here_and_one_away(&cluster).await;
    let (name, transaction) = ("test".to_owned(), new_transaction().to_string());
    let mut client = cluster.coordinator(0).await;
    let commit = v1::CommitTransactionRequest {
        cluster: name.clone(),
        transaction: transaction.clone(),
        participants: vec![here.name().to_string(), away.name().to_string()],
        voting_timeout_ms: 60_000,
        ..Default::default()
    };
    until_named(only(&away), async || {
        let reply = until_known(async || client.commit(commit.clone()).await).await;
        reply.unwrap().into_inner().outcome
    })
    .await;
    let abort = v1::AbortTransactionRequest {
        cluster: name.clone(),
        transaction: transaction.clone(),
        ..Default::default()
    };
    until_named(only(&away), async || {
        let reply = until_known(async || client.abort(abort.clone()).await).await;
        reply.unwrap().into_inner().outcome
    })
    .await;
    let query = v1::GetOutcomeRequest {
        cluster: name,
        transaction,
        idempotency_key: String::new(),
        identity: String::new(),
    };
    until_named(only(&away), async || {
        let reply = until_known(async || client.get_outcome(query.clone()).await).await;
        match reply.unwrap().into_inner().known {
            Some(v1::get_outcome_reply::Known::Outcome(outcome)) => Some(outcome),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_releases_the_answer_under_each_leader_and_is_no_acknowledgement() {
    let mut cluster = TestCluster::start(3).await;
    let member = TestParticipant::start(&cluster, "member").await;
    member.change(|now| now.never_syncs = true);
    let transaction = new_transaction();
    let request = submit_request(transaction, &[(&member, "x")]);
    let first = cluster.leader().await;
    until_named(Some(Members::new()), async || {
        submit(&cluster, first, &request).await.outcome
    })
    .await;

    cluster.stop_node(first).await;
    let deliveries = || {
        member
            .received()
            .iter()
            .filter(|message| **message == ReceivedMessage::commit(transaction))
            .count()
    };
    let before = deliveries();
    for index in (0..3).filter(|index| *index != first) {
        until_named(Some(Members::new()), async || {
            submit(&cluster, index, &request).await.outcome
        })
        .await;
    }
    eventually("a further delivery", async || {
        (deliveries() > before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_early_answer_reports_nothing_about_the_members() {
    let cluster = TestCluster::start(1).await;
    let [here, away] = one_here_and_one_away(&cluster).await;
    let request = v1::SubmitRequest {
        answer_when: v1::AnswerWhen::Decided.into(),
        ..submit_request(new_transaction(), &[(&here, "x"), (&away, "y")])
    };
    assert_eq!(named(submit(&cluster, 0, &request).await.outcome), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_away_does_not_turn_a_commit_into_a_timeout() {
    let cluster = TestCluster::start(1).await;
    let [_, away] = one_here_and_one_away(&cluster).await;
    let message = submit_request(new_transaction(), &[(&away, "y")]);
    let mut client = cluster.coordinator(0).await;
    let reply = eventually("an answer within the call's timeout", async || {
        let mut request = Request::new(message.clone());
        request.set_timeout(MAX_APPLIED_WAIT - Duration::from_millis(200));
        client.submit(request).await.ok()
    });
    assert_eq!(named(reply.await.into_inner().outcome), only(&away));
}
