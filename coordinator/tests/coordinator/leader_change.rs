//! Transactions while the leader changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tonic::Status;
use unanimo_core::{Decision, Vote};
use unanimo_harness::eventually;
use unanimo_proto::{ErrorReason, reason_of, v1};

use crate::cluster::{
    ReceivedMessage, SubmitAnswer, TestCluster, TestParticipant, new_transaction, retry_if_slow,
    submit_request,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_redelivers_unacknowledged_decisions() {
    let mut cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.acknowledges = false);
    let t = new_transaction();
    let old = cluster.leader().await;
    assert_eq!(
        cluster.submit_at(old, t, &[(&a, ""), (&b, "")]).await.unwrap(),
        Decision::Commit
    );
    b.until_received(&ReceivedMessage::commit(t)).await;
    cluster.stop_node(old).await;
    let received_before = b.received().len();
    let new = cluster.leader().await;
    assert_ne!(new, old);
    b.change(|b| b.acknowledges = true);
    eventually("the new leader delivers", async || {
        (b.received().len() > received_before).then_some(())
    })
    .await;
    eventually("all members have acknowledged", async || {
        cluster
            .poll_status(new)
            .await
            .filter(|status| status.completing == 0)
    })
    .await;
    assert!(!b.received().contains(&ReceivedMessage::abort(t)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_steps_down_ends_its_transactions() {
    let mut cluster = TestCluster::start(3).await;
    let (silent, away) = (
        TestParticipant::start(&cluster, "silent").await,
        TestParticipant::start(&cluster, "away").await,
    );
    silent.change(|silent| silent.vote = None);
    away.change(|away| away.acknowledges = false);
    let (leader, voting) = (cluster.leader().await, new_transaction());
    let completing = cluster
        .submit_at(leader, new_transaction(), &[(&away, "x")])
        .await;
    assert_eq!(completing.unwrap(), Decision::Commit);
    let request = v1::SubmitRequest {
        voting_timeout_ms: 60_000,
        ..submit_request(voting, &[(&silent, "x")])
    };
    let mut client = cluster.coordinator(leader).await;
    let submitted = tokio::spawn(async move { client.submit(request).await });
    eventually("a Prepare", async || silent.received().first().map(drop)).await;
    for follower in (0..3).filter(|node| *node != leader) {
        cluster.stop_node(follower).await;
    }
    eventually("the end of both tasks", async || {
        let status = cluster.poll_status(leader).await?;
        ((status.in_flight, status.completing) == (0, 0)).then_some(())
    })
    .await;
    assert!(submitted.await.unwrap().is_err());
}

/// Drain timeout: how long a stopping leader waits for transactions in their voting phase.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_drains_voting_transactions_and_refuses_new_ones() {
    let (refusal, reply) = retry_if_slow(DRAIN_TIMEOUT, stop_the_leader_while_voting).await;
    assert_eq!(reason_of(&refusal), Some(ErrorReason::NoLeader), "{refusal}");
    let outcome = reply.unwrap().into_inner().outcome;
    assert_eq!(
        unanimo_proto::Outcome::try_from(outcome).unwrap().0,
        Decision::Commit
    );
}

/// Stops the leader while a vote is missing. Returns the time until the initiator has its reply, the refusal
/// of a later transaction, and that reply.
async fn stop_the_leader_while_voting() -> (Duration, (Status, SubmitAnswer)) {
    let mut cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote = None);
    let t = new_transaction();
    let request = submit_request(t, &[(&a, "x"), (&b, "y")]);
    let (old, waiting) = cluster
        .submit_until_received(request, &b, &ReceivedMessage::prepare(t, Some("y")))
        .await;
    let mut second = cluster.coordinator(old).await;
    let begun = Instant::now();
    let stopped = tokio::spawn(cluster.begin_to_stop_node(old));
    let refusal = eventually("the node accepts no more transactions", async || {
        let mut request = submit_request(new_transaction(), &[(&a, "x")]);
        request.voting_timeout_ms = 1;
        second.submit(request).await.err()
    })
    .await;
    b.change(|b| b.vote = Some(Vote::Yes));
    let reply = waiting.await.unwrap();
    let took = begun.elapsed();
    stopped.await.unwrap().unwrap();
    let new = cluster.leader().await;
    let result = cluster
        .submit_at(new, new_transaction(), &[(&a, "x"), (&b, "y")])
        .await;
    assert_eq!(result.unwrap(), Decision::Commit);
    (took, (refusal, reply))
}

/// With many threads a follower often forwards a call while the old leader closes the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 12)]
async fn no_outcome_is_unknown_when_a_leader_stops_under_load() {
    let errors = retry_if_slow(DRAIN_TIMEOUT, stop_the_leader_under_load).await;
    assert!(errors.is_empty(), "{errors:?}");
}

/// Initiators submit one transaction after the other through the followers while the leader stops. Returns
/// how long the leader took to stop, and the errors other than `NoLeader`.
async fn stop_the_leader_under_load() -> (Duration, Vec<Status>) {
    let mut cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let old = cluster.leader().await;
    let should_stop = Arc::new(AtomicBool::new(false));
    let mut initiators = JoinSet::new();
    for number in 0..8 {
        let mut client = cluster.coordinator((old + 1 + number % 2) % 3).await;
        let (a, should_stop) = (a.clone(), should_stop.clone());
        initiators.spawn(async move {
            let (mut decided, mut errors) = (0_u64, Vec::new());
            while !should_stop.load(Ordering::Relaxed) {
                match client
                    .submit(submit_request(new_transaction(), &[(&a, "x")]))
                    .await
                {
                    Ok(_) => decided += 1,
                    Err(error) if reason_of(&error) == Some(ErrorReason::NoLeader) => {}
                    Err(error) => errors.push(error),
                }
            }
            (decided, errors)
        });
    }
    let commits = |wanted: usize| {
        let a = a.clone();
        async move {
            eventually("transactions", async || {
                let received = a.received();
                let commits = received
                    .iter()
                    .filter(|message| matches!(message, ReceivedMessage::Commit { .. }));
                (commits.count() >= wanted).then_some(())
            })
            .await;
        }
    };
    commits(20).await;
    let begun = Instant::now();
    cluster.stop_node(old).await;
    let took = begun.elapsed();
    let new = cluster.leader().await;
    assert_ne!(new, old);
    commits(a.received().len() + 20).await;
    should_stop.store(true, Ordering::Relaxed);
    let mut all_errors = Vec::new();
    for (decided, errors) in initiators.join_all().await {
        assert!(decided > 0);
        all_errors.extend(errors);
    }
    // An error without a reason is a broken connection, which a machine stall can cause.
    let is_unknown = |error| matches!(reason_of(error), None | Some(ErrorReason::OutcomeUnknown));
    assert!(all_errors.iter().all(is_unknown), "{all_errors:?}");
    (took, all_errors)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_submit_gets_its_outcome_from_the_new_leader() {
    let mut cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote = None);
    let t = new_transaction();
    let request = submit_request(t, &[(&a, "x"), (&b, "y")]);
    let (old, first) = cluster
        .submit_until_received(request, &a, &ReceivedMessage::prepare(t, Some("x")))
        .await;
    cluster.stop_node(old).await;
    assert!(first.await.unwrap().is_err(), "the old leader has no decision");
    b.change(|b| b.vote = Some(Vote::Yes));
    let new = cluster.leader().await;
    assert_eq!(
        cluster.submit_at(new, t, &[(&a, "x"), (&b, "y")]).await.unwrap(),
        Decision::Commit
    );
    assert!(
        !a.received().contains(&ReceivedMessage::abort(t)),
        "no Abort was sent"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_no_decision_is_sent() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    a.change(|a| a.vote = None);
    let t = new_transaction();
    let request = submit_request(t, &[(&a, "x"), (&b, "y")]);
    let (leader, submitted) = cluster
        .submit_until_received(request, &a, &ReceivedMessage::prepare(t, Some("x")))
        .await;
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    for index in &others {
        cluster.stop_node(*index).await;
    }
    // The last vote arrives when there is no majority to decide.
    a.change(|a| a.vote = Some(Vote::Yes));
    let answer = submitted.await.unwrap();
    assert!(answer.is_err(), "a decision without a majority: {answer:?}");
    for participant in [&a, &b] {
        assert!(
            participant
                .received()
                .iter()
                .all(|message| matches!(message, ReceivedMessage::Prepare { .. }))
        );
    }
    for index in &others {
        cluster.start_node(*index);
    }
    // Retried until the outcome is known, as the client does.
    let result = eventually("a decision", async || {
        let leader = cluster.leader().await;
        cluster.submit_at(leader, t, &[(&a, "x"), (&b, "y")]).await.ok()
    });
    assert_eq!(result.await, Decision::Commit);
}
