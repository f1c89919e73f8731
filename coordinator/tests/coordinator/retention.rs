//! Retention of decisions (R7), regardless of clock skew and jumps (R8).

use std::time::Duration;

use unanimo_core::{Decision, Timestamp, TransactionId};
use unanimo_harness::eventually;
use unanimo_proto::v1::get_outcome_reply::Known;
use unanimo_proto::{ErrorReason, Inquiry, reason_of, v1};

use crate::cluster::{TestCluster, TestParticipant, new_transaction, request_hash, submit_request};

const DAY_MS: i64 = 86_400_000;

async fn begin_at(cluster: &TestCluster, index: usize) -> Result<TransactionId, tonic::Status> {
    let request = v1::BeginRequest {
        spare_ids: 0,
        cluster: "test".to_owned(),
    };
    let reply = cluster.coordinator(index).await.begin(request).await?;
    Ok(reply.into_inner().transaction.parse().unwrap())
}

async fn outcome_at(
    cluster: &TestCluster,
    index: usize,
    transaction: TransactionId,
) -> Result<Option<Known>, tonic::Status> {
    let request = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let reply = cluster.coordinator(index).await.get_outcome(request).await;
    reply.map(|reply| reply.into_inner().known)
}

async fn is_expired_at(cluster: &TestCluster, index: usize, transaction: TransactionId) -> Option<()> {
    let error = outcome_at(cluster, index, transaction).await.err()?;
    (reason_of(&error) == Some(ErrorReason::Expired)).then_some(())
}

async fn until_expired_everywhere(cluster: &TestCluster, transaction: TransactionId) {
    for index in 0..3 {
        eventually("the transaction is closed", || {
            is_expired_at(cluster, index, transaction)
        })
        .await;
    }
}

/// Commits a new transaction. Retries with a new id if a stall lets the id expire before it is submitted.
async fn commit(cluster: &TestCluster, branches: &[(&TestParticipant, &str)]) -> TransactionId {
    eventually("a commit", async || {
        let transaction = new_transaction();
        match cluster.submit_at(0, transaction, branches).await {
            Ok(decision) => {
                assert_eq!(decision, Decision::Commit);
                Some(transaction)
            }
            Err(error) => {
                assert_eq!(reason_of(&error), Some(ErrorReason::Expired), "{error}");
                None
            }
        }
    })
    .await
}

/// The watermark that a node has applied.
async fn watermark_at(cluster: &TestCluster, index: usize) -> Option<TransactionId> {
    cluster.poll_status(index).await?.watermark.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_older_than_the_window_are_refused_by_every_node() {
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 3\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let branches = [(&a, "x")];
    let (committed, never_seen) = (commit(&cluster, &branches).await, new_transaction());
    until_expired_everywhere(&cluster, committed).await;
    until_expired_everywhere(&cluster, never_seen).await;
    let prepared_before = a.received().len();
    for index in 0..3 {
        for transaction in [committed, never_seen] {
            let again = cluster
                .submit_at(index, transaction, &branches)
                .await
                .unwrap_err();
            assert_eq!(reason_of(&again), Some(ErrorReason::Expired), "{again}");
            assert!(again.message().contains(&transaction.to_string()), "{again}");
        }
        // For a member in doubt, a closed id without a record means Abort, because the cluster keeps every
        // commit that the member has not acknowledged.
        let inquiry = Inquiry {
            transaction: never_seen,
            request_hash: request_hash(&branches),
            members: [a.name().clone()].into(),
        };
        let request = v1::InquireRequest {
            cluster: "test".to_owned(),
            participant: a.name().to_string(),
            inquiries: vec![inquiry.into()],
        };
        let reply = cluster.coordinator(index).await.inquire(request).await.unwrap();
        let answer = reply.into_inner().answers.remove(0).answer.unwrap();
        assert!(
            matches!(answer, v1::inquiry_answer::Answer::Aborted(_)),
            "{answer:?}"
        );
    }
    assert_eq!(a.received().len(), prepared_before, "a closed id has no effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_kept_beyond_the_window_for_an_unreachable_member() {
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 3\n").await;
    let here = TestParticipant::start(&cluster, "here").await;
    let away = TestParticipant::start(&cluster, "away").await;
    away.change(|away| away.acknowledges = false);
    let kept = commit(&cluster, &[(&here, "x"), (&away, "y")]).await;
    let ended = commit(&cluster, &[(&here, "x")]).await;
    until_expired_everywhere(&cluster, ended).await;
    for index in 0..3 {
        // The watermark closes this id, too, but the cluster keeps its outcome.
        eventually("the watermark passes", async || {
            (watermark_at(&cluster, index).await? > kept).then_some(())
        })
        .await;
        let outcome = outcome_at(&cluster, index, kept).await.unwrap();
        assert!(matches!(outcome, Some(Known::Outcome(_))), "{outcome:?}");
    }
    away.change(|away| away.acknowledges = true);
    until_expired_everywhere(&cluster, kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_journal_that_lacks_an_acknowledged_commit_is_refused() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.acknowledges_at = Some(9));
    cluster
        .submit_at(0, new_transaction(), &[(&a, "x")])
        .await
        .unwrap();
    eventually("the acknowledgement is recorded", async || {
        let status = cluster.poll_status(0).await?;
        status.participants.iter().any(|a| a.position == 9).then_some(())
    })
    .await;
    // Position 8 covers the Yes, at 7, but not the acknowledged commit, at 9.
    let refused = a.register(&cluster, 2, 8).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Outdated), "{refused}");
    a.register(&cluster, 2, 9).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_jumps_by_a_day_closes_no_id_and_refuses_none() {
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 600\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let first = new_transaction();
    cluster.submit_at(0, first, &[(&a, "x")]).await.unwrap();
    let time_at = async |index| Some(cluster.poll_status(index).await?.cluster_time_unix_ms);
    let wait_for_tick = async || {
        let before = time_at(0).await.unwrap_or_default();
        eventually("a tick", async || (time_at(0).await? > before).then_some(())).await;
    };
    wait_for_tick().await;
    for shift in [DAY_MS, -DAY_MS] {
        for jumping in [vec![0], vec![1], vec![2], vec![0, 1, 2]] {
            for index in &jumping {
                cluster.clock(*index).shift(shift);
            }
            if shift > 0 {
                // The leader reads the shifted clocks when it next advances cluster time.
                wait_for_tick().await;
            }
            let transaction = new_transaction();
            for index in 0..3 {
                let decision = cluster.submit_at(index, transaction, &[(&a, "x")]).await;
                assert_eq!(decision.unwrap(), Decision::Commit, "{jumping:?} by {shift}");
            }
            let begun = begin_at(&cluster, jumping[0]).await.unwrap();
            let decision = cluster.submit_at(0, begun, &[(&a, "x")]).await;
            assert_eq!(decision.unwrap(), Decision::Commit, "{jumping:?} by {shift}");
            for index in &jumping {
                cluster.clock(*index).shift(0);
            }
            // No id younger than the window is closed.
            let watermark = watermark_at(&cluster, 0).await.unwrap().timestamp();
            let now = new_transaction().timestamp();
            assert!(
                now.since(watermark) >= Duration::from_secs(600),
                "{jumping:?} by {shift}"
            );
        }
    }
}

/// Starts five nodes, and stops all but one follower after it has applied a cluster time. Returns that
/// follower.
async fn cut_off_follower(window_seconds: u64) -> (TestCluster, usize) {
    let retention = format!("[retention]\nwindow_seconds = {window_seconds}\n");
    let mut cluster = TestCluster::start_with(5, &retention).await;
    let leader = cluster.leader().await;
    let alone = (leader + 1) % 5;
    let time = async || Some(cluster.poll_status(alone).await?.cluster_time_unix_ms);
    eventually("a cluster time", async || time().await.filter(|time| *time > 0)).await;
    // The leader stops last, when no quorum is left to elect its successor.
    for step in 2..=5 {
        cluster.stop_node((leader + step) % 5).await;
    }
    // An earlier election may have chosen the follower, which then leads until it notices that it has no
    // quorum.
    eventually("no leader", async || {
        (!cluster.poll_status(alone).await?.ready).then_some(())
    })
    .await;
    (cluster, alone)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_for_a_window_issues_no_id() {
    let (cluster, alone) = cut_off_follower(4).await;
    begin_at(&cluster, alone).await.unwrap();
    cluster.clock(alone).shift(DAY_MS);
    let refused = eventually("a refusal", async || begin_at(&cluster, alone).await.err()).await;
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_fast_clock_issues_ids_without_a_leader() {
    let (cluster, alone) = cut_off_follower(600).await;
    cluster.clock(alone).shift(DAY_MS);
    begin_at(&cluster, alone).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_far_in_the_future_is_refused() {
    let cluster = TestCluster::start_with(3, "").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let now = new_transaction().timestamp();
    let ahead = |milliseconds| TransactionId::new(Timestamp::from_unix_ms(now.unix_ms() + milliseconds), 1);
    for index in 0..3 {
        let request = submit_request(ahead(86_400_000), &[(&a, "x")]);
        let refused = eventually("a refusal", async || {
            let error = cluster
                .coordinator(index)
                .await
                .submit(request.clone())
                .await
                .unwrap_err();
            (reason_of(&error) != Some(ErrorReason::NoLeader)).then_some(error)
        })
        .await;
        assert_eq!(reason_of(&refused), Some(ErrorReason::Premature), "{refused}");
        let message = refused.message();
        assert!(
            message.contains(" UTC") && message.contains("clock") && !message.contains("ms"),
            "{message}"
        );
    }
    // Nodes tolerate ids that are a minute ahead.
    let decision = cluster.submit_at(0, ahead(60_000), &[(&a, "x")]).await.unwrap();
    assert_eq!(decision, Decision::Commit);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_delivery_of_an_abort_ends_when_it_is_forgotten() {
    let cluster = TestCluster::start_with(1, "[retention]\nwindow_seconds = 3\n").await;
    let away = TestParticipant::start(&cluster, "away").await;
    away.change(|away| away.acknowledges = false);
    let client = cluster.coordinator(0).await;
    // After a stall the id may be closed before the call arrives.
    let aborted = eventually("an abort", async || {
        let transaction = new_transaction();
        let request = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.to_string(),
            participants: vec!["away".to_owned()],
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        client.clone().abort(request).await.ok().map(|_| transaction)
    })
    .await;
    eventually("the end of the delivery", async || {
        is_expired_at(&cluster, 0, aborted).await?;
        (cluster.poll_status(0).await?.completing == 0).then_some(())
    })
    .await;
    let refused = cluster.submit_at(0, aborted, &[(&away, "x")]).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Expired), "{refused}");
}
