//! Settings of a cluster: its identity, its retention window and its participants (R7, R12).

use std::time::{Duration, Instant};

use tonic::Status;
use unanimo_core::table::Level;
use unanimo_core::{Decision, Timestamp, TransactionId};
use unanimo_harness::eventually;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::{ErrorReason, Inquiry, reason_of, v1};

use crate::cluster::{
    TestCluster, TestParticipant, new_transaction, request_hash, submit_request, until_known,
};

async fn submit(
    cluster: &TestCluster,
    transaction: TransactionId,
    key: &str,
    member: &TestParticipant,
) -> Result<TransactionId, Status> {
    let request = v1::SubmitRequest {
        idempotency_key: key.to_owned(),
        ..submit_request(transaction, &[(member, "pay")])
    };
    let mut client = cluster.coordinator(cluster.leader().await).await;
    let reply = until_known(async || client.submit(request.clone()).await).await?;
    let reply = reply.into_inner();
    let decision = unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0;
    assert_eq!(decision, Decision::Commit);
    Ok(reply.transaction.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_retained_for_the_window_despite_a_slow_client_clock() {
    const WINDOW: Duration = Duration::from_secs(8);
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 8\n").await;
    let bank = TestParticipant::start(&cluster, "bank").await;
    let mut began = Instant::now();
    let slow = eventually("a commit under an old id", async || {
        began = Instant::now();
        let now = new_transaction().timestamp();
        let slow = TransactionId::new(now.before(WINDOW * 3 / 4), 1);
        match submit(&cluster, slow, "invoice 4711", &bank).await {
            Ok(first) => {
                assert_eq!(first, slow);
                Some(slow)
            }
            // After a stall the id may have expired in transit.
            Err(error) => {
                assert_eq!(reason_of(&error), Some(ErrorReason::Expired), "{error}");
                None
            }
        }
    })
    .await;
    eventually("the id is closed", async || {
        let watermark: TransactionId = cluster.status(0).await.watermark.parse().ok()?;
        (watermark > slow).then_some(())
    })
    .await;
    // Neither the id nor the key starts a new transaction within the window.
    match submit(&cluster, slow, "", &bank).await {
        Ok(answer) => assert_eq!(answer, slow),
        Err(error) => assert!(began.elapsed() >= WINDOW, "{error}"),
    }
    let again = eventually("the key is free", async || {
        let answer = submit(&cluster, new_transaction(), "invoice 4711", &bank)
            .await
            .ok()?;
        (answer != slow).then_some(answer)
    })
    .await;
    assert!(
        began.elapsed() >= WINDOW,
        "{again} ran {:?} after the first",
        began.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicated_window_overrides_node_configuration() {
    let mut cluster = TestCluster::stopped(3, "[retention]\nwindow_seconds = 60\n");
    cluster.start_node(0);
    cluster.start_node(1);
    cluster.configure("[retention]\nwindow_seconds = 1\n");
    cluster.start_node(2);
    let bank = TestParticipant::start(&cluster, "bank").await;
    let first = submit(&cluster, new_transaction(), "invoice 4711", &bank)
        .await
        .unwrap();
    eventually("the third node leads", async || {
        let leader = cluster.leader().await;
        if leader == 2 {
            return Some(());
        }
        let to = v1::TransferLeaderRequest {
            to: 3,
            ..Default::default()
        };
        drop(cluster.admin(leader).await.transfer_leader(to).await);
        None
    })
    .await;
    let time = async || Timestamp::from_unix_ms(cluster.status(2).await.cluster_time_unix_ms);
    let since = time().await;
    eventually("time has passed", async || {
        (time().await > since.after(Duration::from_secs(3))).then_some(())
    })
    .await;
    let again = submit(&cluster, new_transaction(), "invoice 4711", &bank).await;
    assert_eq!(again.unwrap(), first);
    for (index, configured) in [(0, 60_000), (1, 60_000), (2, 1_000)] {
        let status = cluster.status(index).await;
        let windows = (status.retention_window_ms, status.configured_window_ms);
        assert_eq!(windows, (60_000, configured), "node {}", index + 1);
    }
    let ask = async |seconds| {
        until_known(async || {
            let request = v1::SetRetentionRequest {
                window_seconds: seconds,
                ..Default::default()
            };
            cluster
                .admin(cluster.leader().await)
                .await
                .set_retention(request)
                .await
        })
        .await
    };
    let refused = ask(0).await.unwrap_err();
    assert!(refused.message().contains("use 1 to"), "{refused}");
    ask(30).await.unwrap();
    for index in 0..3 {
        eventually("the new window", async || {
            (cluster.status(index).await.retention_window_ms == 30_000).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_cluster_has_an_identity_and_keeps_it() {
    let mut cluster = TestCluster::start(1).await;
    let other = TestCluster::start(1).await;
    let (first, second) = (cluster.status(0).await, other.status(0).await);
    assert_eq!(
        (first.level, first.highest_level),
        (Level::HIGHEST.0, Level::HIGHEST.0)
    );
    assert_eq!(first.identity.len(), 32, "{first:?}");
    assert_ne!(first.identity, second.identity);
    cluster.stop_node(0).await;
    cluster.start_node(0);
    cluster.leader().await;
    assert_eq!(cluster.status(0).await.identity, first.identity);
    let finished = until_known(async || {
        let request = v1::FinishUpgradeRequest::default();
        cluster.admin(0).await.finish_upgrade(request).await
    });
    assert_eq!(finished.await.unwrap().into_inner().level, Level::HIGHEST.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_is_removed_when_no_decision_waits_for_it() {
    let cluster = TestCluster::start(3).await;
    let gone = TestParticipant::start(&cluster, "gone").await;
    gone.change(|gone| gone.acknowledges = false);
    submit(&cluster, new_transaction(), "", &gone).await.unwrap();
    let remove = async || {
        until_known(async || {
            let request = v1::RemoveParticipantRequest {
                participant: "gone".to_owned(),
                ..Default::default()
            };
            cluster
                .admin(cluster.leader().await)
                .await
                .remove_participant(request)
                .await
        })
        .await
    };
    let refused = remove().await.unwrap_err();
    assert!(refused.message().contains("has yet to acknowledge"), "{refused}");
    gone.change(|gone| gone.acknowledges = true);
    eventually("the participant is removed", async || {
        let removed = remove().await;
        let error = removed
            .err()
            .map_or(String::new(), |error| error.message().to_owned());
        (error.is_empty() || error.contains("is not registered")).then_some(())
    })
    .await;
    for index in 0..3 {
        eventually("no node lists the participant", async || {
            cluster.status(index).await.participants.is_empty().then_some(())
        })
        .await;
    }
    let refused = submit(&cluster, new_transaction(), "", &gone).await.unwrap_err();
    assert_eq!(
        reason_of(&refused),
        Some(ErrorReason::UnknownParticipant),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_clusters_transaction_is_not_presumed_aborted() {
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 3\n").await;
    let bank = TestParticipant::start(&cluster, "bank").await;
    let begun = new_transaction().timestamp().before(Duration::from_secs(86_400));
    let old = TransactionId::new(begun, 1);
    eventually("a watermark", async || {
        let watermark: TransactionId = cluster.status(0).await.watermark.parse().ok()?;
        (watermark > old).then_some(())
    })
    .await;
    let inquire = async || {
        let inquiry = Inquiry {
            transaction: old,
            request_hash: request_hash(&[(&bank, "pay")]),
            members: [bank.name().clone()].into(),
        };
        let request = v1::InquireRequest {
            cluster: "test".to_owned(),
            participant: bank.name().to_string(),
            inquiries: vec![inquiry.into()],
        };
        let leader = cluster.leader().await;
        let reply =
            until_known(async || cluster.coordinator(leader).await.inquire(request.clone()).await).await;
        reply.unwrap().into_inner().answers.remove(0).answer.unwrap()
    };
    assert!(matches!(inquire().await, Answer::Aborted(_)));
    let accept = async |identity: &str| {
        until_known(async || {
            let request = v1::AcceptParticipantsRequest {
                identity: identity.to_owned(),
                ..Default::default()
            };
            let mut leader = cluster.admin(cluster.leader().await).await;
            leader.accept_participants(request).await
        })
        .await
    };
    let own = accept(&cluster.status(0).await.identity).await.unwrap_err();
    assert!(
        own.message().contains("is the identity of this cluster"),
        "{own:?}"
    );
    assert!(matches!(inquire().await, Answer::Aborted(_)));
    accept(&"1".repeat(32)).await.unwrap();
    let Answer::Refused(refused) = inquire().await else {
        panic!("the transaction may have committed in the lost cluster");
    };
    assert!(
        refused
            .message
            .contains("before this cluster replaced a lost one"),
        "{refused:?}"
    );
}

/// The lost cluster may still have been running after its replacement first started, so it may have decided
/// any transaction that began before `AcceptParticipants`.
#[tokio::test]
async fn a_transaction_from_before_the_acceptance_of_participants_may_be_lost() {
    let cluster = TestCluster::start(1).await;
    eventually("a cluster time", async || {
        let watermark: TransactionId = cluster.status(0).await.watermark.parse().ok()?;
        (watermark.timestamp() > Timestamp::default()).then_some(())
    })
    .await;
    let begun = new_transaction();
    let admin = cluster.admin(0).await;
    let refusal = async || {
        let request = v1::ResolveTransactionRequest {
            transaction: begun.to_string(),
            decision: v1::resolve_transaction_request::Decision::Commit.into(),
            reason: "a test".to_owned(),
            ..Default::default()
        };
        let resolved = until_known(async || admin.clone().resolve_transaction(request.clone()).await).await;
        resolved.unwrap_err().message().to_owned()
    };
    assert!(refusal().await.contains("did not begin in a lost cluster"));
    // The command protects only ids older than the time at which it runs. It is repeated, because the first
    // run may fall in the same millisecond as the id.
    eventually("the protection of the transaction", async || {
        let request = v1::AcceptParticipantsRequest {
            identity: "1".repeat(32),
            ..Default::default()
        };
        admin.clone().accept_participants(request).await.ok()?;
        refusal().await.contains("no member has inquired").then_some(())
    })
    .await;
}
