//! How votes decide a transaction, and the outcomes that initiators and participants receive.

use std::time::{Duration, Instant};

use unanimo_core::{AbortReason, Decision, TransactionId};
use unanimo_harness::eventually;
use unanimo_proto::v1;
use unanimo_proto::v1::aborted::Later;

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, no, retry_if_slow, submit_request,
    until_known,
};

async fn outcome_at(
    cluster: &TestCluster,
    index: usize,
    transaction: TransactionId,
) -> v1::get_outcome_reply::Known {
    let request = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let mut client = cluster.coordinator(index).await;
    let reply = until_known(async || client.get_outcome(request.clone()).await).await;
    reply.unwrap().into_inner().known.unwrap()
}

/// The longest stall that a scenario tolerates. After a longer one, the leader or its successor retries calls
/// to participants.
const STALL: Duration = Duration::from_secs(2);

/// The messages that the participant has received about a transaction.
fn received_about(participant: &TestParticipant, transaction: TransactionId) -> Vec<ReceivedMessage> {
    let (mut received, about) = (participant.received(), transaction.to_string());
    received.retain(|message| match message {
        ReceivedMessage::Prepare { transaction, .. }
        | ReceivedMessage::Commit { transaction }
        | ReceivedMessage::Abort { transaction } => *transaction == about,
    });
    received
}

#[tokio::test(flavor = "multi_thread")]
async fn all_yes_commits_and_every_node_knows_it() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let (t, received) = retry_if_slow(STALL, async || {
        // Any node serves any call.
        let follower = (cluster.leader().await + 1) % 3;
        let (begun, t) = (Instant::now(), new_transaction());
        let result = cluster
            .submit_at(follower, t, &[(&a, "debit"), (&b, "credit")])
            .await
            .unwrap();
        assert_eq!(result, Decision::Commit);
        a.until_received(&ReceivedMessage::commit(t)).await;
        b.until_received(&ReceivedMessage::commit(t)).await;
        (begun.elapsed(), (t, received_about(&a, t)))
    })
    .await;
    assert_eq!(
        received,
        [
            ReceivedMessage::prepare(t, Some("debit")),
            ReceivedMessage::commit(t)
        ]
    );
    for index in 0..3 {
        use v1::get_outcome_reply::Known;
        assert!(
            matches!(outcome_at(&cluster, index, t).await, Known::Outcome(_)),
            "node {index}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_no_aborts_the_others_with_its_reason() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote = Some(no("insufficient funds")));
    let reason = AbortReason::VotedNo {
        participant: b.name().clone(),
        reason: "insufficient funds".into(),
    };
    let aborted = Decision::Abort(reason);
    let (t, received) = retry_if_slow(STALL, async || {
        cluster.leader().await;
        let (begun, t) = (Instant::now(), new_transaction());
        let result = cluster.submit_at(0, t, &[(&a, ""), (&b, "")]).await.unwrap();
        assert_eq!(result, aborted);
        a.until_received(&ReceivedMessage::abort(t)).await;
        (begun.elapsed(), (t, received_about(&b, t)))
    })
    .await;
    assert_eq!(
        received,
        [ReceivedMessage::prepare(t, Some(""))],
        "a participant that voted No gets no Abort"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_reports_whether_the_request_may_succeed_later() {
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let mut client = cluster.coordinator(0).await;
    let cases = [
        (Some(no("insufficient funds")), Later::Refused),
        (Some(no("busy: too many audits")), Later::MaySucceed),
        // The vote is missing at the deadline.
        (None, Later::MaySucceed),
    ];
    for (vote, expected) in cases {
        let voting_timeout_ms = if vote.is_some() { 60_000 } else { 200 };
        a.change(|a| a.vote = vote);
        let request = v1::SubmitRequest {
            voting_timeout_ms,
            ..submit_request(new_transaction(), &[(&a, "x")])
        };
        // A retry gets the same answer.
        for _ in 0..2 {
            let reply = until_known(async || client.submit(request.clone()).await).await;
            let reply = reply.unwrap().into_inner();
            match reply.outcome.unwrap().outcome.unwrap() {
                v1::outcome::Outcome::Aborted(aborted) => assert_eq!(aborted.later(), expected),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_voting_phase_ends_at_its_deadline() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote = None);
    let mut client = cluster.coordinator(0).await;
    let t = eventually("an abort because of b alone", async || {
        let t = new_transaction();
        let mut request = submit_request(t, &[(&a, ""), (&b, "")]);
        request.voting_timeout_ms = 2000;
        let reply = until_known(async || client.submit(request.clone()).await).await;
        let outcome = reply.unwrap().into_inner().outcome;
        match unanimo_proto::Outcome::try_from(outcome).unwrap().0 {
            // On a busy machine the vote of `a` may be late as well.
            Decision::Abort(AbortReason::DeadlinePassed { missing }) => {
                missing.iter().eq([b.name()]).then_some(t)
            }
            other => panic!("{other}"),
        }
    })
    .await;
    b.until_received(&ReceivedMessage::abort(t)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reply_has_the_timeout_of_the_voting_phase() {
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    // 0 requests the default, and the node caps a longer timeout at one minute.
    for (requested, granted) in [(0, 10_000), (1, 1), (9_000, 9_000), (300_000, 60_000)] {
        let submit = v1::SubmitRequest {
            voting_timeout_ms: requested,
            ..submit_request(new_transaction(), &[(&a, "x")])
        };
        let commit = v1::CommitTransactionRequest {
            cluster: "test".to_owned(),
            transaction: new_transaction().to_string(),
            participants: vec!["a".to_owned()],
            voting_timeout_ms: requested,
            ..Default::default()
        };
        let mut leader = cluster.coordinator(0).await;
        let submitted = until_known(async || leader.submit(submit.clone()).await).await;
        assert_eq!(submitted.unwrap().get_ref().voting_timeout_ms, granted);
        let committed = until_known(async || leader.commit(commit.clone()).await).await;
        assert_eq!(committed.unwrap().get_ref().voting_timeout_ms, granted);
    }
}
