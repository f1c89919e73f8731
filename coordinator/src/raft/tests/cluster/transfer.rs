//! Failed leadership transfers leave the leader in place.

use tokio::time::timeout;

use super::faulty_service::TransferReply;
use super::node::{Cluster, DEADLINE, RunningNode, Site};
use crate::raft::tests::fixture::decide;
use crate::raft::{MembershipError, NodeId, ProposeError};

/// Proposes a decision until a majority confirms it, which a stalled disk may delay.
async fn decide_with_retry(node: &RunningNode, number: u64) {
    let decided = timeout(DEADLINE, async {
        while let Err(error) = node.propose(vec![decide(number, 1, 1)]).await {
            assert!(matches!(error, ProposeError::Unknown), "{error}");
        }
    });
    decided.await.unwrap();
}

/// Two nodes, of which only the first starts elections.
async fn pair_led_by_node_1(second_reply: Option<TransferReply>) -> Cluster {
    let (mut first, mut second) = (Site::new(1).await, Site::new(2).await);
    (first.options.election_min_ms, first.options.election_max_ms) = (500, 1000);
    (second.options.election_min_ms, second.options.election_max_ms) = (600_000, 1_200_000);
    second.faults.transfer_reply = second_reply;
    let nodes = [(1, first.start().await), (2, second.start().await)];
    let members = [&first, &second].map(|site| (site.node, site.address.clone()));
    nodes[0].1.replica.form(members.into()).await.unwrap();
    let cluster = Cluster {
        sites: [(1, first), (2, second)].into(),
        nodes: nodes.into(),
    };
    assert_eq!(cluster.leader().await, 1);
    cluster.settle().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_keeps_leading_if_the_successor_does_not_take_over() {
    for reply in [
        TransferReply::Accepted,
        TransferReply::LogBehind,
        TransferReply::VoteChanged,
    ] {
        let mut cluster = pair_led_by_node_1(Some(reply)).await;
        let node = &cluster.nodes[&1];
        let term = node.replica.status().term;
        let is_expected = |error: &MembershipError| match reply {
            TransferReply::Accepted => matches!(error, MembershipError::TransferTimedOut { .. }),
            TransferReply::LogBehind => matches!(error, MembershipError::Lagging { .. }),
            TransferReply::VoteChanged => error.to_string().contains("another election"),
        };
        let refused = timeout(DEADLINE, async {
            // Retried, because a stall may delay the successor's reply, which yields a different error.
            loop {
                let error = node.replica.transfer_leader(NodeId(2)).await.unwrap_err();
                if is_expected(&error) {
                    return;
                }
                eprintln!("{reply:?}: {error}");
            }
        });
        refused.await.unwrap();
        decide_with_retry(node, 1).await;
        assert_eq!(node.replica.status().term, term);
        cluster.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_itself_or_to_a_node_that_cannot_lead_changes_nothing() {
    let mut cluster = pair_led_by_node_1(None).await;
    let leader = cluster.nodes[&1].replica.clone();
    let term = leader.status().term;
    {
        // A transfer to the leader itself does not wait for pending proposals.
        let _in_flight = leader.shared.proposal_lock.read().await;
        leader.transfer_leader(NodeId(1)).await.unwrap();
    }
    decide_with_retry(&cluster.nodes[&1], 1).await;
    let stranger = leader.transfer_leader(NodeId(9)).await;
    assert!(
        matches!(stranger, Err(MembershipError::NoMember { node: NodeId(9) })),
        "{stranger:?}"
    );
    // A transfer to a dead node. Without node 2 there is no quorum, but the leader still leads once node 2 is
    // back.
    cluster.stop(2).await;
    let dead = timeout(DEADLINE, leader.transfer_leader(NodeId(2)))
        .await
        .unwrap();
    // An open connection may have accepted the request before the node stopped.
    assert!(
        matches!(
            dead,
            Err(MembershipError::Unreachable { node: NodeId(2) }
                | MembershipError::TransferTimedOut { node: NodeId(2), .. })
        ),
        "{dead:?}"
    );
    cluster.start(2).await;
    decide_with_retry(&cluster.nodes[&1], 2).await;
    assert_eq!(leader.status().term, term);
    drop(leader);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_keeps_leading_after_a_transfer_to_itself() {
    let mut cluster = Cluster::form(1, |_| ()).await;
    cluster.leader().await;
    let node = &cluster.nodes[&1];
    node.replica.transfer_leader(NodeId(1)).await.unwrap();
    node.propose(vec![decide(1, 1, 1)]).await.unwrap();
    cluster.stop_all().await;
}
