//! Duplicate requests run once (R12): under the same transaction id, or under the same idempotency key,
//! through any node, across leader changes, and for as long as the cluster retains outcomes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tonic::{Code, Status};
use unanimo_core::{Decision, TransactionId, Vote};
use unanimo_harness::eventually;
use unanimo_proto::{ErrorReason, reason_of, v1};

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, request_hash, retry_if_slow,
    submit_request, until_known,
};

/// A request with a new transaction id and this idempotency key.
fn keyed_request(key: &str, branches: &[(&TestParticipant, &str)]) -> v1::SubmitRequest {
    v1::SubmitRequest {
        idempotency_key: key.to_owned(),
        ..submit_request(new_transaction(), branches)
    }
}

async fn submit_once(
    cluster: &TestCluster,
    index: usize,
    request: v1::SubmitRequest,
) -> Result<(TransactionId, Decision), Status> {
    let reply = cluster
        .coordinator(index)
        .await
        .submit(request)
        .await?
        .into_inner();
    let decision = unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0;
    Ok((reply.transaction.parse().unwrap(), decision))
}

/// Submits at one node until the outcome is known, each time with a new id and the same key. An id that
/// expires in transit during a stall is replaced.
async fn submit(
    cluster: &TestCluster,
    index: usize,
    key: &str,
    branches: &[(&TestParticipant, &str)],
) -> Result<(TransactionId, Decision), Status> {
    eventually("an answer to a fresh id", async || {
        let answer =
            until_known(async || submit_once(cluster, index, keyed_request(key, branches)).await).await;
        let reason = answer.as_ref().err().and_then(reason_of);
        (reason != Some(ErrorReason::Expired)).then_some(answer)
    })
    .await
}

/// The transactions for which the participant has received a Prepare.
fn asked_to_prepare(participant: &TestParticipant) -> BTreeSet<String> {
    let received = participant.received().into_iter();
    received
        .filter_map(|message| match message {
            ReceivedMessage::Prepare { transaction, .. } => Some(transaction),
            ReceivedMessage::Commit { .. } | ReceivedMessage::Abort { .. } => None,
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_duplicates_through_every_node_run_once() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    for round in 0..5 {
        let key = format!("order {round}");
        let before = asked_to_prepare(&a);
        let branches = [(&a, "x")];
        let asked = (0..12).map(|call| submit(&cluster, call % 3, &key, &branches));
        let answers: Vec<_> = futures::future::join_all(asked).await;
        let answers: BTreeSet<_> = answers
            .into_iter()
            .map(|answer| {
                let (transaction, decision) = answer.unwrap();
                assert_eq!(decision, Decision::Commit);
                transaction.to_string()
            })
            .collect();
        let prepared: BTreeSet<_> = asked_to_prepare(&a).difference(&before).cloned().collect();
        assert_eq!(prepared, answers, "one transaction, and all replies name it");
        assert_eq!(answers.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_stays_bound_across_leader_changes_and_restarts() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let a = TestParticipant::start(&cluster, "a").await;
    let first = submit(&cluster, 0, "order", &[(&a, "x")]).await.unwrap();
    let leader = cluster.leader().await;
    cluster.stop_node(leader).await;
    let other = (leader + 1) % 3;
    assert_eq!(
        submit(&cluster, other, "order", &[(&a, "x")]).await.unwrap(),
        first
    );
    cluster.start_node(leader);
    for index in 0..3 {
        cluster.stop_node(index).await;
    }
    for index in 0..3 {
        cluster.start_node(index);
    }
    for index in 0..3 {
        assert_eq!(
            submit(&cluster, index, "order", &[(&a, "x")]).await.unwrap(),
            first
        );
    }
    assert_eq!(asked_to_prepare(&a), BTreeSet::from([first.0.to_string()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_finds_the_transaction_that_a_lost_leader_began() {
    let mut cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    // Participant `a` does not vote, so there is no decision when the leader stops.
    a.change(|a| a.vote = None);
    let request = keyed_request("order", &[(&a, "x")]);
    let begun: TransactionId = request.transaction.parse().unwrap();
    let (leader, waiting) = cluster
        .submit_until_received(request, &a, &ReceivedMessage::prepare(begun, Some("x")))
        .await;
    cluster.stop_node(leader).await;
    assert!(waiting.await.unwrap().is_err());
    // The new leader never ran the transaction, but has the binding of its key.
    let other = submit(&cluster, (leader + 1) % 3, "order", &[(&a, "y")]).await;
    assert_eq!(reason_of(&other.unwrap_err()), Some(ErrorReason::RequestMismatch));
    a.change(|a| {
        a.vote = Some(Vote::Yes);
        a.vote_again = Some(Vote::Yes);
    });
    let answer = submit(&cluster, (leader + 1) % 3, "order", &[(&a, "x")]).await;
    assert_eq!(answer.unwrap(), (begun, Decision::Commit));
    assert_eq!(asked_to_prepare(&a), BTreeSet::from([begun.to_string()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_another_request_is_refused_with_both_hashes_and_without_effect() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let first = submit(&cluster, 0, "order", &[(&a, "x")]).await.unwrap();
    for index in 0..3 {
        let refused = submit(&cluster, index, "order", &[(&a, "y")]).await.unwrap_err();
        assert_eq!(
            reason_of(&refused),
            Some(ErrorReason::RequestMismatch),
            "{refused}"
        );
        for branches in [[(&a, "x")], [(&a, "y")]] {
            let hash = request_hash(&branches).to_string();
            assert!(refused.message().contains(&hash), "{hash}: {refused}");
        }
    }
    assert_eq!(asked_to_prepare(&a), BTreeSet::from([first.0.to_string()]));
    // The same request under another key is another transaction.
    let other = submit(&cluster, 0, "another order", &[(&a, "x")]).await.unwrap();
    assert_ne!(other.0, first.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_released_only_when_its_transaction_is_forgotten() {
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 3\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let away = TestParticipant::start(&cluster, "away").await;
    away.change(|away| away.acknowledges = false);
    let kept = submit(&cluster, 0, "kept", &[(&a, "x"), (&away, "y")])
        .await
        .unwrap();
    let first = submit(&cluster, 0, "order", &[(&a, "x")]).await.unwrap();
    let second = eventually("the key is free", async || {
        let answer = submit(&cluster, 1, "order", &[(&a, "x")]).await.unwrap();
        // The leader's watermark, because followers may lag behind.
        let leader = cluster.leader().await;
        let watermark: TransactionId = cluster.poll_status(leader).await?.watermark.parse().ok()?;
        // The key stays bound to the first transaction until that transaction expires.
        assert!(answer == first || watermark > first.0, "{answer:?}");
        (answer != first).then_some(answer)
    })
    .await;
    assert_eq!(second.1, Decision::Commit);
    // Retries the forgotten transaction under a key that belongs to another request. The error must not be
    // definite, because the transaction has committed.
    let taken = submit(&cluster, 1, "taken", &[(&a, "y")]).await.unwrap();
    let outlived = v1::SubmitRequest {
        transaction: first.0.to_string(),
        ..keyed_request("taken", &[(&a, "x")])
    };
    let refused = eventually("an answer", async || {
        let refused = submit_once(&cluster, 1, outlived.clone()).await.unwrap_err();
        (reason_of(&refused) != Some(ErrorReason::NoLeader)).then_some(refused)
    })
    .await;
    assert_eq!(reason_of(&refused), Some(ErrorReason::Expired), "{refused}");
    let message = refused.message();
    assert!(
        message.contains(" UTC") && message.contains("clock") && !message.contains("ms"),
        "{message}"
    );
    assert_ne!(taken.0, first.0);
    // A commit that a member has not acknowledged keeps its key beyond the window.
    assert_eq!(
        submit(&cluster, 2, "kept", &[(&a, "x"), (&away, "y")])
            .await
            .unwrap(),
        kept
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_key_is_refused_by_every_node_without_effect() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    for key in ["x".repeat(129), "line\nbreak".to_owned(), "käse".to_owned()] {
        for index in 0..3 {
            let refused = submit_once(&cluster, index, keyed_request(&key, &[(&a, "x")]))
                .await
                .unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
            assert_eq!(reason_of(&refused), Some(ErrorReason::Malformed));
            let expected_text = format!("{} bytes", key.len());
            assert!(
                refused.message().contains("idempotency key") && refused.message().contains(&expected_text),
                "{refused}"
            );
        }
    }
    assert_eq!(asked_to_prepare(&a), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_request_binds_no_key() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let stranger = TestParticipant::start_unregistered("stranger").await;
    let refused = submit(&cluster, 0, "order", &[(&stranger, "x")])
        .await
        .unwrap_err();
    assert_eq!(
        reason_of(&refused),
        Some(ErrorReason::UnknownParticipant),
        "{refused}"
    );
    let (_, decision) = submit(&cluster, 0, "order", &[(&a, "x")]).await.unwrap();
    assert_eq!(decision, Decision::Commit);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_above_the_in_flight_limit_binds_no_key() {
    // A single node, because a leader change would free the in-flight slot.
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight = 1\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.vote = None);
    let request = keyed_request("first", &[(&a, "x")]);
    let begun = request.transaction.parse().unwrap();
    cluster
        .submit_until_received(request, &a, &ReceivedMessage::prepare(begun, Some("x")))
        .await;
    let refused = submit(&cluster, 0, "order", &[(&a, "x")]).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Overloaded), "{refused}");
    a.change(|a| a.vote = Some(Vote::Yes));
    let first = submit(&cluster, 0, "first", &[(&a, "x")]).await;
    assert_eq!(
        first.unwrap(),
        (begun, Decision::Commit),
        "the transaction in flight continues"
    );
    // The refused request has not bound the key, so another request may use it.
    let answer = eventually("the slot is released, perhaps after the reply", async || {
        let answer = submit(&cluster, 0, "order", &[(&a, "y")]).await;
        let reason = answer.as_ref().err().and_then(reason_of);
        (reason != Some(ErrorReason::Overloaded)).then_some(answer)
    })
    .await;
    assert_eq!(answer.unwrap().1, Decision::Commit);
}

#[tokio::test(flavor = "multi_thread")]
async fn submit_is_idempotent_and_a_mismatched_request_is_refused() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let (first, other) = ([(&a, "x"), (&b, "y")], [(&a, "other")]);
    // The scenario is repeated after a stall, because the coordinator then retries a Prepare, or a new leader
    // runs the other request.
    let (t, one, two, rival) = retry_if_slow(Duration::from_secs(2), async || {
        cluster.leader().await;
        let (begun, t) = (Instant::now(), new_transaction());
        a.change(|a| a.vote = None);
        let rival = async {
            a.until_received(&ReceivedMessage::prepare(t, Some("x"))).await;
            let mut client = cluster.coordinator(2).await;
            // Another request under the id of an active transaction waits for its decision.
            let rival = until_known(async || client.submit(submit_request(t, &other)).await);
            tokio::join!(rival, async { a.change(|a| a.vote = Some(Vote::Yes)) }).0
        };
        // Concurrent duplicates through different nodes.
        let (one, two) = (cluster.submit_at(0, t, &first), cluster.submit_at(1, t, &first));
        let (one, two, rival) = tokio::join!(one, two, rival);
        (begun.elapsed(), (t, one, two, rival))
    })
    .await;
    let error = rival.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::RequestMismatch));
    assert!(error.message().contains("belongs to another request"), "{error}");
    assert_eq!(one.unwrap(), two.unwrap());
    // After the decision a retry gets the same outcome.
    assert_eq!(cluster.submit_at(1, t, &first).await.unwrap(), Decision::Commit);
    let error = cluster.submit_at(1, t, &other).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::RequestMismatch));
    let id = t.to_string();
    let prepares = a
        .received()
        .iter()
        .filter(
            |message| matches!(message, ReceivedMessage::Prepare { transaction, .. } if *transaction == id),
        )
        .count();
    assert_eq!(prepares, 1, "{:?}", a.received());
}
