//! A member has moved to a new address, and a node is started from its old data folder.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::network::RPCOption;
use openraft::raft::VoteRequest;
use openraft::{BasicNode, RaftNetworkFactory as _, RaftNetworkV2 as _};
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};
use unanimo_core::table::Level;
use unanimo_proto::{ErrorReason, internal as wire, reason_of};
use unanimo_transport::{Connector as _, TcpConnector};
use wire::raft_client::RaftClient;

use super::node::{Cluster, DEADLINE, RunningNode, Site};
use crate::raft::NodeId;
use crate::raft::adapter::type_config::Vote;
use crate::raft::tests::fixture::{decide, log_id, transaction};

/// A cluster in which one member has moved. The configured peer lists still have its old address.
struct MovedMember {
    cluster: Cluster,
    leader: u64,
    /// The member that has moved. `cluster` has its new site.
    moved: u64,
    /// The old data folder of that member.
    old_site: Site,
}

impl MovedMember {
    async fn new() -> Self {
        let (mut sites, nodes) = (BTreeMap::new(), BTreeMap::new());
        for number in 1..=3 {
            sites.insert(number, Site::new(number).await);
        }
        let address = |site: &Site| (site.node, site.address.clone());
        let peers: BTreeMap<NodeId, String> = sites.values().map(address).collect();
        let mut cluster = Cluster { sites, nodes };
        for number in 1..=3 {
            let site = cluster.sites.get_mut(&number).unwrap();
            site.options.peers.clone_from(&peers);
            cluster.start(number).await;
        }
        cluster.nodes[&1].replica.form(peers).await.unwrap();
        let leader = cluster.leader().await;
        cluster.settle().await;
        let moved = 1 + leader % 3;
        cluster.stop(moved).await;
        let new = Site::new(moved).await;
        let old_site = cluster.sites.insert(moved, new).unwrap();
        let new = &cluster.sites[&moved];
        let copied = std::process::Command::new("cp")
            .arg("-r")
            .args(["log", "table", "snapshots"].map(|part| old_site.path(part)))
            .arg(new.folder.path())
            .status();
        assert!(copied.unwrap().success());
        let listed = new.address.clone();
        cluster.start(moved).await;
        let replica = &cluster.nodes[&leader].replica;
        replica
            .add_node(NodeId(moved), listed, Level::HIGHEST)
            .await
            .unwrap();
        cluster.assert_same().await;
        Self {
            cluster,
            leader,
            moved,
            old_site,
        }
    }

    /// Starts the copy. The only other running node is a new leader, elected after the moved member was
    /// stopped.
    async fn start_stale_copy(&mut self) -> RunningNode {
        self.cluster.stop(self.moved).await;
        let next = 6 - self.moved - self.leader;
        while self.cluster.leader().await != next {
            // Retried, because the leader refuses the transfer while a stalled disk delays heartbeats.
            let leader = &self.cluster.nodes[&self.cluster.leader().await];
            let _ = leader.replica.transfer_leader(NodeId(next)).await;
        }
        self.cluster.stop(self.leader).await;
        self.leader = next;
        self.old_site.start().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_copy_confirms_no_entries_and_grants_no_votes() {
    let mut moved = MovedMember::new().await;
    let copy = moved.start_stale_copy().await;
    let leader = &moved.cluster.nodes[&moved.leader];
    let last_log_at_start = copy
        .until("started", |status| status.last_log.is_some())
        .await
        .last_log;
    let proposed = timeout(
        Duration::from_secs(5),
        leader.replica.propose(vec![decide(1, 1, 1)]),
    )
    .await;
    assert!(
        !matches!(proposed, Ok(Ok(_))),
        "a stale copy counted towards the quorum: {proposed:?}"
    );
    assert!(leader.replica.record(transaction(1)).unwrap().is_none());
    assert_eq!(copy.replica.status().last_log, last_log_at_start);

    let listed = BasicNode::new(&moved.cluster.sites[&moved.moved].address);
    let mut network = leader.replica.shared.network.clone();
    let mut peer = network.new_client(moved.moved, &listed).await;
    let request = VoteRequest::new(Vote::new(1000, moved.leader), Some(log_id(999, 1000)));
    // The listed address does not answer, so the client falls back to the configured one.
    let refused = timeout(DEADLINE, async {
        loop {
            let answer = peer.pre_vote(request.clone(), RPCOption::new(DEADLINE)).await;
            let error = answer.expect_err("a copy answered a vote request").to_string();
            if error.contains("has moved to") {
                return error;
            }
            sleep(Duration::from_millis(10)).await;
        }
    });
    let refused = refused.await.unwrap();
    assert!(refused.contains("never start it again"), "{refused}");
    copy.stop().await;
    moved.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_copy_refuses_every_message() {
    let mut moved = MovedMember::new().await;
    let addresses = moved.cluster.nodes[&moved.leader]
        .replica
        .shared
        .network
        .addresses();
    let listing = addresses.listing(moved.moved).unwrap();
    let copy = moved.start_stale_copy().await;
    let channel = TcpConnector::default().channel(&moved.old_site.address).unwrap();
    let mut client = RaftClient::with_interceptor(channel, move |mut request: Request<()>| {
        listing.add_to(request.metadata_mut());
        Ok(request)
    });
    let refused = |status: Status| assert_eq!(reason_of(&status), Some(ErrorReason::Outdated), "{status}");
    let requests = tokio_stream::iter([wire::AppendRequest::default()]);
    refused(client.append(requests).await.unwrap_err());
    refused(client.vote(wire::VoteRequest::default()).await.unwrap_err());
    refused(client.pre_vote(wire::VoteRequest::default()).await.unwrap_err());
    let pieces = tokio_stream::iter([wire::SnapshotPiece::default()]);
    refused(client.install_snapshot(pieces).await.unwrap_err());
    let request = wire::TransferLeadershipRequest::default();
    refused(client.transfer_leader(request).await.unwrap_err());
    copy.stop().await;
    moved.cluster.stop_all().await;
}
