//! Nodes on small file systems: the log is bounded in bytes, and a cluster with a low disk refuses new
//! transactions, finishes the others, and recovers by itself.

use std::os::unix::fs::symlink;
use std::time::Duration;

use futures::future::join_all;
use tonic::{Code, Status};
use unanimo_client::Client;
use unanimo_core::{Decision, Operation, Output, Vote};
use unanimo_harness::{SmallDisk, eventually};
use unanimo_proto::{ErrorReason, reason_of, retry_after, v1};

use crate::cluster::{
    ReceivedMessage, TIMEOUT, TestCluster, TestParticipant, new_transaction, submit_request,
    submit_until_decided, until_known,
};

/// Starts a node on each disk.
pub(crate) async fn cluster_on(disks: &[SmallDisk]) -> TestCluster {
    let cluster = TestCluster::stopped(disks.len(), "");
    for (index, disk) in disks.iter().enumerate() {
        symlink(disk.path(), cluster.data(index)).unwrap();
    }
    cluster.start_all_nodes().await
}

fn new_request(member: &TestParticipant, key: &str) -> v1::SubmitRequest {
    v1::SubmitRequest {
        idempotency_key: key.to_owned(),
        ..submit_request(new_transaction(), &[(member, "x")])
    }
}

async fn submit(cluster: &TestCluster, request: &v1::SubmitRequest) -> Result<v1::SubmitReply, Status> {
    let mut node = cluster.coordinator(cluster.leader().await).await;
    Ok(until_known(async || node.submit(request.clone()).await)
        .await?
        .into_inner())
}

fn is_commit(reply: v1::SubmitReply) -> bool {
    unanimo_proto::Outcome::try_from(reply.outcome)
        .unwrap()
        .0
        .is_commit()
}

async fn with_large_results(cluster: &TestCluster) -> TestParticipant {
    let member = TestParticipant::start(cluster, "a").await;
    let vote = Some(Vote::YesWith(Output::new(vec![7; Output::MAX_BYTES])));
    member.change(|member| (member.vote, member.vote_again) = (vote.clone(), vote));
    member
}

/// Runs some transactions with new keys, and returns the first refusal.
async fn run_some(cluster: &TestCluster, member: &TestParticipant) -> Option<Status> {
    let node = cluster.coordinator(cluster.leader().await).await;
    let answers = (0..32).map(async |_| {
        let (request, mut node) = (new_request(member, &new_transaction().to_string()), node.clone());
        until_known(async || node.submit(request.clone()).await).await
    });
    join_all(answers).await.into_iter().find_map(Result::err)
}

async fn set_retention(cluster: &TestCluster, window_seconds: u64) {
    let request = v1::SetRetentionRequest {
        cluster: "test".to_owned(),
        window_seconds,
    };
    eventually("a new window", async || {
        let mut leader = cluster.admin(cluster.leader().await).await;
        leader.set_retention(request.clone()).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_low_disk_of_a_follower_refuses_only_new_transactions() {
    let disks = [(); 3].map(|()| SmallDisk::of_mib(256));
    let mut cluster = cluster_on(&disks).await;
    let (a, slow) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "slow").await,
    );
    let known = [new_request(&a, ""), new_request(&a, "known")];
    for request in &known {
        assert!(is_commit(submit(&cluster, request).await.unwrap()));
    }
    slow.change(|slow| (slow.vote, slow.vote_again) = (None, None));
    let voting = new_request(&slow, "");
    let prepare = ReceivedMessage::prepare(voting.transaction.parse().unwrap(), Some("x"));
    let (leader, _first_call) = cluster
        .submit_until_received(voting.clone(), &slow, &prepare)
        .await;

    let low = (leader + 1) % 3;
    disks[low].leave_free(50);
    let until_refused = async |cluster: &TestCluster| {
        eventually("a refusal", async || {
            submit(cluster, &new_request(&a, "")).await.err()
        })
        .await
    };
    let refusal = until_refused(&cluster).await;
    assert_eq!(
        (reason_of(&refusal), refusal.code(), retry_after(&refusal)),
        (
            Some(ErrorReason::DiskLow),
            Code::ResourceExhausted,
            Some(Duration::from_secs(1))
        )
    );
    assert!(
        refusal.message().contains(&format!("node n{}", low + 1)),
        "{refusal}"
    );
    let refusal = submit(&cluster, &new_request(&a, "new")).await.unwrap_err();
    assert_eq!(reason_of(&refusal), Some(ErrorReason::DiskLow));
    // An interactive transaction hears of it before it takes locks, whichever node its client asks.
    for node in 0..3 {
        let begin = v1::BeginRequest {
            cluster: "test".into(),
            ..Default::default()
        };
        eventually("the refusal of a begin", async || {
            let refusal = cluster.coordinator(node).await.begin(begin.clone()).await.err();
            refusal.filter(|refusal| reason_of(refusal) == Some(ErrorReason::DiskLow))
        })
        .await;
    }

    for request in [&known[0], &known[1], &new_request(&a, "known")] {
        assert!(is_commit(submit(&cluster, request).await.unwrap()));
    }
    // The retry of an active transaction waits for its outcome.
    let mut node = cluster.coordinator(leader).await;
    if let Ok(early) = tokio::time::timeout(Duration::from_millis(300), node.submit(voting.clone())).await {
        assert_ne!(reason_of(&early.unwrap_err()), Some(ErrorReason::DiskLow));
    }
    slow.change(|slow| (slow.vote, slow.vote_again) = (Some(Vote::Yes), Some(Vote::Yes)));
    assert!(is_commit(submit_until_decided(&node, voting).await.unwrap()));

    // The client retries until there is room.
    let client = Client::connect(
        "test".parse().unwrap(),
        (0..3).map(|index| cluster.address(index)),
    )
    .unwrap();
    let branches = vec![(a.name().clone(), Operation::new(b"x".to_vec()))];
    let mut waiting = Box::pin(client.submit(new_transaction(), branches, TIMEOUT));
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut waiting)
            .await
            .is_err()
    );
    disks[low].leave_free(95);
    assert_eq!(waiting.await.unwrap(), Decision::Commit);
    for node in 0..3 {
        eventually("a begin", async || {
            let begin = v1::BeginRequest {
                cluster: "test".into(),
                ..Default::default()
            };
            cluster.coordinator(node).await.begin(begin).await.ok()
        })
        .await;
    }
    // The refused request has not bound its key.
    let request = new_request(&a, "new");
    assert_eq!(
        submit(&cluster, &request).await.unwrap().transaction,
        request.transaction
    );

    disks[low].leave_free(50);
    until_refused(&cluster).await;
    cluster.stop_node(low).await;
    eventually("a commit without the node", async || {
        submit(&cluster, &new_request(&a, "")).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_fills_its_disk_recovers_by_expiry_again_and_again() {
    let disks = [SmallDisk::of_mib(256)];
    let cluster = cluster_on(&disks).await;
    let member = with_large_results(&cluster).await;
    for _ in 0..2 {
        set_retention(&cluster, 86_400).await;
        let mut rounds = 0;
        let refusal = loop {
            match run_some(&cluster, &member).await {
                Some(refusal) => break refusal,
                None => rounds += 1,
            }
        };
        assert_eq!(reason_of(&refusal), Some(ErrorReason::DiskLow), "{refusal}");
        assert!(rounds >= 10, "the disk is low after {rounds} rounds");
        set_retention(&cluster, 1).await;
        eventually("room for a new transaction", async || {
            submit(&cluster, &new_request(&member, "")).await.ok()
        })
        .await;
        // A node with room takes no early snapshots, and its last one may be from the middle of the expiry.
        eventually("the small reserve of an empty table", async || {
            let mut admin = cluster.admin(0).await;
            admin
                .take_snapshot(v1::TakeSnapshotRequest::default())
                .await
                .ok()?;
            let reserve = cluster.poll_status(0).await?.disk_reserve_bytes;
            // 48 MiB are the reserve of an empty node.
            (reserve < 49 << 20).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_snapshot_is_replaced_once_a_smaller_one_fits() {
    let disks = [SmallDisk::of_mib(512)];
    let mut cluster = cluster_on(&disks).await;
    let member = with_large_results(&cluster).await;
    // Few entries, so only their bytes can cause a snapshot and a purge.
    let mut transactions = 0;
    while cluster.status(0).await.purged_index == 0 {
        assert!(transactions < 7000, "no purge after 110 MiB of log");
        if let Some(refusal) = run_some(&cluster, &member).await {
            panic!("{refusal}");
        }
        transactions += 32;
    }
    let before = cluster.status(0).await;
    assert!(before.purged_index < before.snapshot_index, "no entries are kept");

    // All records expire. The restart completes the table's writes.
    let last = new_request(&member, "");
    submit(&cluster, &last).await.unwrap();
    set_retention(&cluster, 1).await;
    eventually("the last record expires", async || {
        let refusal = submit(&cluster, &last).await.err()?;
        (reason_of(&refusal) == Some(ErrorReason::Expired)).then_some(())
    })
    .await;
    cluster.stop_node(0).await;
    cluster.start_node(0);

    // Another snapshot as large as the last would not fit.
    let expired = cluster.status(0).await;
    assert_eq!(expired.snapshot_index, before.snapshot_index);
    let (used, free) = (expired.disk_bytes - expired.disk_available_bytes, 60 << 20);
    disks[0].leave_free(100 * free / (used + free));
    eventually("a new snapshot, and room", async || {
        let now = cluster.poll_status(0).await?;
        let has_room = now.disk_available_bytes > now.disk_reserve_bytes;
        (now.snapshot_index > before.snapshot_index && has_room).then_some(())
    })
    .await;
}
