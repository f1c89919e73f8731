//! Clusters of three: proposals, restarts, snapshots, lost tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use tokio::time::timeout;
use unanimo_core::table::CommandResult;

use super::node::{Cluster, DEADLINE, RunningNode, rebind};
use crate::raft::tests::fixture::{acknowledge, bind, decide, participant, register, transaction};
use crate::raft::types::ReplicaStatus;
use crate::raft::{MembershipError, NodeId, ProposeError, ReplicaOptions, Role, StartError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_reach_every_node_and_survive_restarts() {
    let mut cluster = Cluster::form(3, |_| ()).await;
    let leader = cluster.leader().await;
    let node = &cluster.nodes[&leader];
    let commands = vec![
        register(1, 1, 1),
        decide(1, 2, 9),
        acknowledge(1, [0]),
        decide(1, 3, 1),
    ];
    let outcome = node.propose(commands).await.unwrap();
    assert_eq!(outcome[0], CommandResult::Registered);
    let CommandResult::Decided(second) = &outcome[3] else {
        panic!("{outcome:?}")
    };
    assert_eq!(second.members.len(), 2, "the first decision holds");
    assert_eq!(
        second.unacknowledged.len(),
        1,
        "the earlier acknowledgement holds"
    );
    assert_eq!(
        node.replica
            .registration(&participant(1))
            .unwrap()
            .unwrap()
            .witness
            .position
            .0,
        9
    );

    let follower = 1 + leader % 3;
    let knows_leader = |status: &ReplicaStatus| status.leader.is_some();
    cluster.nodes[&follower]
        .until("knew the leader", knows_leader)
        .await;
    let refused = cluster.nodes[&follower].propose(vec![decide(2, 1, 1)]).await;
    let Err(ProposeError::NotLeader { leader: Some(named) }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(
        (named.node, named.address),
        (NodeId(leader), cluster.sites[&leader].address.clone())
    );
    assert!(matches!(
        cluster.nodes[&follower].replica.read_barrier().await,
        Err(ProposeError::NotLeader { .. })
    ));
    cluster.assert_same().await;

    cluster.stop(follower).await;
    for number in 10..40 {
        cluster.nodes[&leader]
            .propose(vec![decide(number, 2, 1)])
            .await
            .unwrap();
    }
    let back = cluster.start(follower).await;
    assert!(back.replica.is_formed());
    cluster.assert_same().await;
    assert_eq!(
        cluster.nodes[&follower].replica.unended(None, 100).unwrap().len(),
        31
    );
    let page = cluster.nodes[&follower]
        .replica
        .unended(Some(transaction(12)), 3)
        .unwrap();
    assert_eq!(
        page.iter().map(|(id, _)| *id).collect::<Vec<_>>(),
        [13, 14, 15].map(transaction)
    );

    cluster.stop_all().await;
    for number in 1..=3 {
        cluster.start(number).await;
    }
    cluster.assert_same().await;
    let node = &cluster.nodes[&cluster.leader().await];
    assert!(node.replica.record(transaction(39)).unwrap().is_some());
    assert!(
        node.replica.record(transaction(2)).unwrap().is_none(),
        "a refused proposal was applied"
    );
    assert_eq!(node.replica.registrations(None, 9).unwrap().len(), 1);
    let status = node.replica.status();
    assert_eq!(
        (status.role, status.nodes.len(), status.changing),
        (Role::Leader, 3, false)
    );
    assert!(
        status.log_syncs > 0 && status.since_quorum_ms.is_some(),
        "{status:?}"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred() {
    let mut cluster = Cluster::form(3, |_| ()).await;
    let leader = cluster.leader().await;
    let next = 1 + leader % 3;
    cluster.nodes[&leader]
        .propose(vec![decide(1, 1, 1)])
        .await
        .unwrap();
    let term = cluster.nodes[&leader].replica.leadership().borrow().term;
    let transferred = timeout(DEADLINE, async {
        let mut leader = leader;
        while leader != next {
            // Retried, because the leader refuses the transfer while the successor is stalled.
            let _ = cluster.nodes[&leader].replica.transfer_leader(NodeId(next)).await;
            leader = cluster.leader().await;
        }
    });
    transferred.await.unwrap();
    let leadership = cluster.nodes[&next].replica.leadership().borrow().clone();
    assert!(
        leadership.this_node_leads && leadership.term > term,
        "{leadership:?}"
    );
    cluster.nodes[&next].propose(vec![decide(2, 1, 1)]).await.unwrap();
    let stranger = cluster.nodes[&next].replica.transfer_leader(NodeId(9)).await;
    assert!(
        matches!(stranger, Err(MembershipError::NoMember { node: NodeId(9) })),
        "{stranger:?}"
    );
    cluster.assert_same().await;
    cluster.stop_all().await;
}

/// Confirmed proposals are applied and refused ones are not. If the outcome is unknown, all nodes still
/// agree.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_in_flight_at_a_leader_stop_are_applied_or_unknown() {
    let mut cluster = Cluster::form(3, |_| ()).await;
    let leader = cluster.leader().await;
    let replica = cluster.nodes[&leader].replica.clone();
    let proposing = tokio::spawn(join_all((0..400).map(|number| {
        let replica = replica.clone();
        tokio::spawn(async move { (number, replica.propose(vec![decide(number, 2, 1)]).await) })
    })));
    cluster.nodes[&leader]
        .until("some were applied", |status| status.applied > Some(3))
        .await;
    cluster.stop(leader).await;
    let results: Vec<_> = proposing.await.unwrap().into_iter().map(Result::unwrap).collect();
    drop(replica);
    let next = &cluster.nodes[&cluster.leader().await];
    let mut answered = 0;
    for (number, result) in &results {
        let found = next.replica.record(transaction(*number)).unwrap();
        match result {
            Ok(_) => assert!(found.is_some(), "{number} was confirmed but is lost"),
            Err(
                ProposeError::NotLeader { .. }
                | ProposeError::Busy
                | ProposeError::TooLarge { .. }
                | ProposeError::CrowdedKey { .. },
            ) => {
                assert!(found.is_none(), "{number} was refused but is applied");
            }
            Err(ProposeError::Unknown | ProposeError::Failed(_)) => {}
        }
        answered += usize::from(result.is_ok());
    }
    assert!(answered > 0);
    cluster.start(leader).await;
    cluster.assert_same().await;
    cluster.stop_all().await;
}

pub(super) fn small_snapshots(options: &mut ReplicaOptions) {
    options.snapshot_every_entries = 50;
    options.keep_entries = 10;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_lacks_purged_entries_gets_a_snapshot() {
    let mut cluster = Cluster::form(3, small_snapshots).await;
    let leader = cluster.leader().await;
    let away = 1 + leader % 3;
    cluster.nodes[&leader]
        .propose(vec![register(1, 1, 1), decide(1000, 2, 1)])
        .await
        .unwrap();
    cluster.settle().await;
    let last_before_stop = cluster.nodes[&away].replica.status().last_log.unwrap();
    cluster.stop(away).await;
    for number in 0..150 {
        cluster.nodes[&leader]
            .propose(vec![decide(number, 4, 1), acknowledge(number, 0..number % 5)])
            .await
            .unwrap();
    }
    let purged = |status: &ReplicaStatus| status.purged > Some(last_before_stop);
    cluster.nodes[&leader]
        .until("purged beyond the follower's log", purged)
        .await;
    let back = cluster.start(away).await;
    back.until("installed a snapshot", |status| {
        status.snapshot > Some(last_before_stop)
    })
    .await;
    cluster.assert_same().await;
    assert_eq!(
        std::fs::read_dir(cluster.sites[&away].path("snapshots"))
            .unwrap()
            .count(),
        1
    );

    // The installed snapshot survives a restart.
    cluster.stop(away).await;
    cluster.nodes[&leader]
        .propose(vec![decide(2000, 1, 1)])
        .await
        .unwrap();
    cluster.start(away).await;
    cluster.assert_same().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_snapshot_suffices_although_its_transfer_outlasts_the_retained_entries() {
    /// Proposes more entries than the log retains, takes a snapshot, and waits until the earlier entries are
    /// purged.
    async fn outrun(leader: &RunningNode) {
        let before = leader.replica.status().snapshot.unwrap_or(10);
        for number in 0..30 {
            leader.propose(vec![decide(before + number, 1, 1)]).await.unwrap();
        }
        leader.until_caught_up(leader).await;
        leader.replica.take_snapshot().await.unwrap();
        leader
            .until("purged", |status| status.purged >= Some(before))
            .await;
    }
    let mut cluster = Cluster::form(3, |options| {
        options.keep_entries = 10;
        // The leader's lease and the replication stream have to outlast a stalled disk.
        options.election_max_ms = 15_000;
    })
    .await;
    let leader = cluster.leader().await;
    let away = 1 + leader % 3;
    cluster.settle().await;
    cluster.stop(away).await;
    outrun(&cluster.nodes[&leader]).await;

    let faults = cluster.sites[&away].faults.clone();
    let (stalled, mut snapshots) = (faults.snapshot_gate.lock().await, faults.snapshots.subscribe());
    cluster.start(away).await;
    timeout(DEADLINE, snapshots.changed()).await.unwrap().unwrap();
    outrun(&cluster.nodes[&leader]).await;
    drop(stalled);
    cluster.assert_same().await;
    assert_eq!(*snapshots.borrow(), 1);

    // Purging resumes without another snapshot.
    let has_resumed = |status: &ReplicaStatus| status.purged.map(|purged| purged + 10) == status.snapshot;
    cluster.nodes[&leader].until("purged", has_resumed).await;
    cluster.stop_all().await;
}

/// R12: a key keeps its transaction after a change of leader, even if the new leader got the key from a
/// snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_restored_from_a_snapshot_has_the_keys_of_undecided_transactions() {
    let mut cluster = Cluster::form(3, small_snapshots).await;
    let leader = cluster.leader().await;
    let away = 1 + leader % 3;
    cluster.settle().await;
    cluster.stop(away).await;
    let node = &cluster.nodes[&leader];
    node.propose(vec![bind(1, 1001), bind(2, 1002)]).await.unwrap();
    for number in 0..150 {
        node.propose(vec![decide(number, 2, 1)]).await.unwrap();
    }
    // The indexes of automatic snapshots depend on timing.
    node.until_caught_up(node).await;
    node.replica.take_snapshot().await.unwrap();
    node.until("purged", |status| status.purged > Some(100)).await;
    let back = cluster.start(away).await;
    back.until("installed a snapshot", |status| status.snapshot > Some(100))
        .await;
    cluster.assert_same().await;
    let mut leader = cluster.leader().await;
    while leader != away {
        // Retried, because the leader refuses the transfer until the successor has acknowledged a heartbeat.
        let _ = cluster.nodes[&leader].replica.transfer_leader(NodeId(away)).await;
        leader = cluster.leader().await;
    }
    // Initiators that lost their state retry the keys with other transactions.
    let repeated = vec![bind(1, 2001), bind(2, 2002)];
    let outcome = cluster.nodes[&away].propose(repeated).await.unwrap();
    let bound = outcome.into_iter().map(|applied| match applied {
        CommandResult::Bound(binding) => binding.transaction,
        other => panic!("{other:?}"),
    });
    assert_eq!(bound.collect::<Vec<_>>(), [1001, 1002].map(transaction));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_or_damaged_table_is_rebuilt_from_the_snapshot_and_the_log() {
    let mut cluster = Cluster::form(3, small_snapshots).await;
    let leader = cluster.leader().await;
    for number in 0..120 {
        cluster.nodes[&leader]
            .propose(vec![register(number % 7, 1, number), decide(number, 3, number)])
            .await
            .unwrap();
    }
    let victim = 1 + leader % 3;
    cluster.settle().await;
    cluster.nodes[&victim]
        .until("purged", |status| status.purged.is_some())
        .await;
    let expected = cluster.nodes[&victim].contents();
    for damage in ["deleted", "overwritten"] {
        cluster.stop(victim).await;
        let table = cluster.sites[&victim].path("table");
        if damage == "deleted" {
            std::fs::remove_dir_all(&table).unwrap();
        } else {
            let database = table.join("db");
            let length = std::fs::metadata(&database).unwrap().len() as usize;
            std::fs::write(&database, vec![0x5a; length]).unwrap();
        }
        cluster.start(victim).await;
        cluster.assert_same().await;
        let found = cluster.nodes[&victim].contents();
        let records = |contents: &[(Vec<u8>, Vec<u8>)]| {
            contents
                .iter()
                .filter(|(key, _)| !key.starts_with(b"m"))
                .cloned()
                .collect::<Vec<_>>()
        };
        assert!(records(&found) == records(&expected), "{damage}");
    }
    // Without the snapshot the purged entries are lost.
    cluster.stop(victim).await;
    let site = cluster.sites.get_mut(&victim).unwrap();
    std::fs::remove_dir_all(site.path("table")).unwrap();
    std::fs::remove_dir_all(site.path("snapshots")).unwrap();
    let refused = site.try_start().await.map(drop);
    let Err(error @ StartError::Gap { .. }) = refused else {
        panic!("{refused:?}")
    };
    assert!(error.to_string().contains("under a new id"), "{error}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_without_a_majority_has_an_unknown_outcome() {
    let mut cluster = Cluster::form(3, |options| options.propose_timeout_ms = 1500).await;
    let unknown = timeout(DEADLINE, async {
        loop {
            let leader = cluster.leader().await;
            let followers = [1 + leader % 3, 1 + (leader + 1) % 3];
            for follower in followers {
                cluster.stop(follower).await;
            }
            let node = &cluster.nodes[&leader];
            let (proposed, barrier) = tokio::join!(
                node.replica.propose(vec![decide(1, 1, 1)]),
                node.replica.read_barrier()
            );
            assert!(
                matches!(barrier, Err(ProposeError::Busy | ProposeError::NotLeader { .. })),
                "{barrier:?}"
            );
            match proposed {
                Err(ProposeError::Unknown) => break,
                // A stall let the leader's lease expire before the proposal, so the test tries again.
                Err(ProposeError::Busy) => {}
                other => panic!("{other:?}"),
            }
            for follower in followers {
                cluster.start(follower).await;
            }
        }
    });
    unknown.await.expect("no proposal had an unknown outcome");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_to_a_dead_node_back_off() {
    let mut cluster = Cluster::form(3, |_| ()).await;
    let leader = cluster.leader().await;
    let away = 1 + leader % 3;
    cluster.stop(away).await;
    // Listens in place of the node, counts connections and drops them.
    let listener = rebind(&cluster.sites[&away].address).await;
    let calls = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&calls);
    let stub_server = tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            drop(connection);
        }
    });
    let begun = std::time::Instant::now();
    for number in 0..300 {
        cluster.nodes[&leader]
            .propose(vec![decide(number, 1, 1)])
            .await
            .unwrap();
    }
    let seconds = begun.elapsed().as_secs_f64();
    let calls = calls.load(Ordering::Relaxed) as f64;
    // The bound allows ten heartbeats a second, plus replication with backoff. A hot loop would make tens of
    // thousands of calls.
    assert!(calls < 60.0 + 60.0 * seconds, "{calls} calls in {seconds} s");
    stub_server.abort();
    cluster.stop_all().await;
}
