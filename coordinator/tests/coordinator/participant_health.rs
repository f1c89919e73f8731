//! The health of participants as operators see it: one warning when a participant fails, its state in the
//! status, and one log line when it recovers.
//!
//! Each test and its nodes run on one thread, which separates their logs and metrics.

use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use unanimo_core::{Decision, Vote};
use unanimo_harness::{Log, eventually};
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::participant_status::Health;
use unanimo_proto::{ErrorReason, Outcome, reason_of, v1};

use crate::cluster::{
    TestCluster, TestParticipant, free_port, new_transaction, record_metrics, registration, retry_if_slow,
    submit_request, submit_until_decided, until_known,
};

/// Waits until the node reports this health of its only participant.
async fn until_health(cluster: &TestCluster, health: Health) -> v1::ParticipantStatus {
    eventually(&format!("{health:?}"), async || {
        let participant = cluster.poll_status(0).await?.participants.into_iter().next()?;
        (participant.health() == health).then_some(participant)
    })
    .await
}

fn submit(
    client: &CoordinatorClient<tonic::transport::Channel>,
    participant: &TestParticipant,
    voting_timeout_ms: u32,
) -> JoinHandle<v1::SubmitReply> {
    let request = v1::SubmitRequest {
        voting_timeout_ms,
        ..submit_request(new_transaction(), &[(participant, "x")])
    };
    submit_until_decided(client, request)
}

#[tokio::test]
async fn a_participant_that_is_down_is_logged_once_with_the_cause_and_once_after_its_recovery() {
    // A vote that is missing for longer than this is overdue, which would count as a second failure.
    let overdue = Duration::from_secs(2);
    let (last_error, recoveries) = retry_if_slow(overdue, recover_while_transactions_wait).await;
    assert!(
        last_error.contains("Connection refused"),
        "the last error is kept"
    );
    assert_eq!(recoveries, 1);
}

/// Starts a participant while transactions wait for it. Returns the time from their submission to the last
/// reply, the participant's last error, and how often its recovery was logged.
async fn recover_while_transactions_wait() -> (Duration, (String, usize)) {
    let (log, metrics) = (Log::of_thread(), record_metrics());
    let mut cluster = TestCluster::start(1).await;
    let address = format!("127.0.0.1:{}", free_port());
    let mut client = cluster.coordinator(0).await;
    let registered = until_known(async || client.register(registration("bank", &address)).await);
    registered.await.unwrap();
    let known = until_health(&cluster, Health::Unspecified).await;
    assert_eq!(known.last_error, "", "the participant has not been called");
    // This participant only supplies the name for the requests. Nothing listens at the registered address
    // yet.
    let named = TestParticipant::start_unregistered("bank").await;
    let begun = Instant::now();
    let submitted: Vec<_> = (0..20).map(|_| submit(&client, &named, 60_000)).collect();
    let down = until_health(&cluster, Health::Unavailable).await;
    assert!(
        down.last_error.contains("Connection refused"),
        "{}",
        down.last_error
    );
    eventually("the gauge shows the failure", async || {
        (metrics.gauges().get("participant_failing{}") == Some(&1.0)).then_some(())
    })
    .await;
    let expected = ["WARN", "participant=bank", &address, "Connection refused"];
    assert_eq!(log.lines(&expected).len(), 1);
    assert_eq!(log.lines(&["WARN", "participant"]).len(), 1);
    let back = TestParticipant::start_at("bank", &address).await;
    for submitted in submitted {
        submitted.await.unwrap();
    }
    let took = begun.elapsed();
    let answering = until_health(&cluster, Health::Answering).await;
    let recoveries = log.lines(&["participant answers again", "participant=bank"]);
    assert_eq!(metrics.gauges().get("participant_failing{}"), Some(&0.0));
    drop(back);
    // Stops the node, because the next attempt starts its own node and log.
    cluster.stop_node(0).await;
    (took, (answering.last_error, recoveries.len()))
}

#[tokio::test]
async fn an_unresponsive_participant_does_not_starve_others() {
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight = 4\n").await;
    let client = cluster.coordinator(0).await;
    let (hangs, works) = (
        TestParticipant::start(&cluster, "hangs").await,
        TestParticipant::start(&cluster, "works").await,
    );
    hangs.change(|hangs| hangs.vote = None);
    let held: Vec<_> = (0..4).map(|_| submit(&client, &hangs, 60_000)).collect();
    eventually("all slots are taken", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.in_flight == 4)
    })
    .await;
    let request = submit_request(new_transaction(), &[(&works, "x")]);
    let reply = eventually("another participant's transaction is admitted", async || {
        client.clone().submit(request.clone()).await.ok()
    });
    let outcome = Outcome::try_from(reply.await.into_inner().outcome).unwrap().0;
    assert_eq!(outcome, Decision::Commit);
    eventually("all votes are overdue", async || {
        let status = cluster.poll_status(0).await?;
        let votes = (status.in_flight, status.participants[0].overdue_votes);
        (votes == (4, 4)).then_some(())
    })
    .await;
    for members in [vec![(&hangs, "x")], vec![(&hangs, "x"), (&works, "y")]] {
        let request = submit_request(new_transaction(), &members);
        let refused = client.clone().submit(request).await.unwrap_err();
        assert_eq!(reason_of(&refused), Some(ErrorReason::Overloaded), "{refused}");
    }
    hangs.change(|hangs| hangs.vote = Some(Vote::Yes));
    for held in held {
        let outcome = Outcome::try_from(held.await.unwrap().outcome).unwrap().0;
        assert_eq!(outcome, Decision::Commit, "no transaction is aborted early");
    }
    submit(&client, &hangs, 0).await.unwrap();
}

#[tokio::test]
async fn faulty_replies_of_a_participant_are_logged_and_reported() {
    let log = Log::of_thread();
    let cluster = TestCluster::start(1).await;
    let client = cluster.coordinator(0).await;
    let a = TestParticipant::start(&cluster, "a").await;
    // Like a participant with generated code in another language.
    a.change(|a| a.has_streams = false);
    type Change = fn(&mut crate::cluster::Behaviour);
    let cases: [(Change, Health, &str); 5] = [
        (
            |a| a.omits_vote = true,
            Health::FaultyReplies,
            "field vote is missing",
        ),
        (
            |a| a.reply_name = Some("b".to_owned()),
            Health::FaultyReplies,
            "participant b",
        ),
        (|a| a.generation = 7, Health::FaultyReplies, "generation 7"),
        (
            |a| a.refuses = Some(ErrorReason::BadState),
            Health::Errors,
            "scripted refusal",
        ),
        (|a| a.vote = None, Health::NoVote, "no vote within 300ms"),
    ];
    let healthy = a.behaviour();
    for (change, expected, cause) in cases {
        a.change(change);
        let voting_timeout_ms = if expected == Health::NoVote { 300 } else { 60_000 };
        let submitted = submit(&client, &a, voting_timeout_ms);
        let failing = until_health(&cluster, expected).await;
        assert!(failing.last_error.contains(cause), "{}", failing.last_error);
        a.change(|a| a.clone_from(&healthy));
        submitted.await.unwrap();
        // After a vote timeout the participant's health recovers without another transaction.
        if expected != Health::NoVote {
            submit(&client, &a, 0).await.unwrap();
        }
        until_health(&cluster, Health::Answering).await;
    }
    for text in [
        "field vote is missing",
        "scripted refusal",
        "no vote within 300ms",
    ] {
        let lines = log.lines(&["WARN", "participant=a", a.address(), text]);
        assert_eq!(lines.len(), 1, "{text}: {lines:?}");
    }
}

#[tokio::test]
async fn an_address_that_another_service_has_taken_over_is_avoided_and_logged_once() {
    let (log, cluster) = (Log::of_thread(), TestCluster::start(1).await);
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let reused = incoming.local_addr().unwrap().to_string();
    let (_, other_service) = tonic_health::server::health_reporter();
    tokio::spawn(Server::builder().serve_with_incoming(other_service, incoming));
    let bank = TestParticipant::start_unregistered("bank").await;
    bank.register_processes(&cluster, 1, &[bank.address(), &reused])
        .await;
    let client = cluster.coordinator(0).await;
    let is_avoided = async || {
        let participant = cluster.poll_status(0).await?.participants.into_iter().next()?;
        Some(participant.failing_addresses.contains(&reused))
    };
    for _ in 0..2 {
        eventually("a call to the other service", async || {
            let reply = submit(&client, &bank, 60_000).await.unwrap();
            assert_eq!(Outcome::try_from(reply.outcome).unwrap().0, Decision::Commit);
            is_avoided().await?.then_some(())
        })
        .await;
        eventually("the avoided address answers a probe", async || {
            (!is_avoided().await?).then_some(())
        })
        .await;
    }
    let logged = log.lines(&["participant address", &reused]);
    assert!(
        matches!(&logged[..], [line] if line.contains("failing")),
        "{logged:?}"
    );
}

#[tokio::test]
async fn a_rejected_decision_is_not_logged_at_each_retry() {
    let log = Log::of_thread();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.violations = 8);
    submit(&cluster.coordinator(0).await, &a, 0).await.unwrap();
    eventually("the retries", async || {
        (a.behaviour().violations == 0).then_some(())
    })
    .await;
    // After a stall the delivery may start again.
    let lines = log.lines(&["rejected the recorded decision"]);
    assert!((1..=3).contains(&lines.len()), "{lines:?}");
}
