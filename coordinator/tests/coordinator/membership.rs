//! Nodes that operators remove, and nodes that move to another address.

use std::sync::{Arc, Mutex};

use tonic::Status;
use tonic::transport::Channel;
use unanimo_core::Decision;
use unanimo_harness::eventually;
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_transport::{BadAddress, Connector, TcpConnector};

use crate::cluster::{TestCluster, TestParticipant, free_port, new_transaction, registration, until_known};

async fn remove(cluster: &TestCluster, index: usize) -> Result<(), Status> {
    let mut leader = cluster.admin(cluster.leader().await).await;
    let request = v1::RemoveNodeRequest {
        cluster: "test".to_owned(),
        node: index as u64 + 1,
    };
    leader.remove_node(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_node_is_not_removed_while_another_is_dead() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let participant = TestParticipant::start(&cluster, "a").await;
    let dead = (cluster.leader().await + 1) % 3;
    cluster.stop_node(dead).await;
    let silent = format!("no answer from n{}", dead + 1);
    for index in (0..3).filter(|index| *index != dead) {
        eventually("a refusal that names the dead node", async || {
            let refused = remove(&cluster, index).await.unwrap_err();
            refused.message().contains(&silent).then_some(())
        })
        .await;
    }
    let status = cluster.status(cluster.leader().await).await;
    assert_eq!(status.nodes.iter().filter(|node| node.voter).count(), 3);
    let branches = [(&participant, "debit")];
    let reply = cluster
        .submit_at(cluster.leader().await, new_transaction(), &branches)
        .await;
    assert_eq!(reply.unwrap(), Decision::Commit);
    // The dead node itself can be removed.
    eventually("the dead node is removed", async || {
        remove(&cluster, dead).await.ok()
    })
    .await;
    let reply = cluster
        .submit_at(cluster.leader().await, new_transaction(), &branches)
        .await;
    assert_eq!(reply.unwrap(), Decision::Commit);
}

/// Waits until the leader lists every node at its address.
pub(crate) async fn until_listed(cluster: &TestCluster) {
    eventually("every node is listed at its address", async || {
        let status = cluster.poll_status(cluster.leader().await).await?;
        let is_listed = |index: usize| {
            let (node, address) = (index as u64 + 1, cluster.address(index));
            status
                .nodes
                .iter()
                .any(|known| known.node == node && known.address == address)
        };
        (0..3).all(is_listed).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_restart_at_other_addresses_find_each_other() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let participant = TestParticipant::start(&cluster, "a").await;
    let branches = [(&participant, "debit")];
    let moves: [fn(&mut [u16]); 2] = [
        |ports| ports.fill_with(free_port),
        // Each node has the former address of another.
        |ports| ports.rotate_left(1),
    ];
    for change in moves {
        for index in 0..3 {
            cluster.stop_node(index).await;
        }
        cluster.move_nodes(change);
        for index in 0..3 {
            cluster.start_node(index);
        }
        until_listed(&cluster).await;
        let reply = cluster
            .submit_at(cluster.leader().await, new_transaction(), &branches)
            .await;
        assert_eq!(reply.unwrap(), Decision::Commit);
    }
    // A single node moves: the configurations of the other nodes have its old address, and the leader has
    // changed meanwhile.
    let former = cluster.leader().await;
    let moved = (former + 1) % 3;
    cluster.stop_node(moved).await;
    let successor = 3 - former - moved;
    eventually("another node leads", async || {
        let leader = cluster.leader().await;
        if leader != successor {
            let address = format!("http://{}", cluster.address(leader));
            let request = v1::TransferLeaderRequest {
                cluster: "test".to_owned(),
                to: successor as u64 + 1,
            };
            let mut leader = AdminClient::connect(address).await.ok()?;
            leader.transfer_leader(request).await.ok()?;
        }
        Some(())
    })
    .await;
    cluster.move_nodes(|ports| ports[moved] = free_port());
    cluster.start_node(moved);
    until_listed(&cluster).await;
    eventually("the moved node follows", async || {
        cluster
            .poll_status(moved)
            .await
            .filter(|status| status.leader > 0)
    })
    .await;
}

/// A connector that simulates stale DNS records: while an address is set, every new connection leads there.
#[derive(Default)]
struct StaleNames(Mutex<Option<String>>);

impl Connector for StaleNames {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        let stale = self.0.lock().unwrap().clone();
        TcpConnector::default().channel(stale.as_deref().unwrap_or(address))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_stops_forwarding_to_the_wrong_node() {
    let mut cluster = TestCluster::start(3).await;
    let leader = cluster.leader().await;
    let other = cluster.address((leader + 2) % 3);
    register_despite_a_stale_name(&mut cluster, (leader + 1) % 3, other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_does_not_forward_to_another_cluster_of_the_same_name() {
    let (mut cluster, foreign) = (TestCluster::start(3).await, TestCluster::start(1).await);
    let follower = (cluster.leader().await + 1) % 3;
    foreign.leader().await;
    register_despite_a_stale_name(&mut cluster, follower, foreign.address(0)).await;
    assert_eq!(foreign.status(0).await.participants, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_stops_forwarding_to_a_service_that_is_no_node() {
    let mut cluster = TestCluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    let address = format!("127.0.0.1:{}", free_port());
    let _other = TestParticipant::start_at("other", &address).await;
    register_despite_a_stale_name(&mut cluster, follower, address).await;
}

/// Registers a participant at the follower, whose first connection for forwarded calls leads to `wrong`.
async fn register_despite_a_stale_name(cluster: &mut TestCluster, follower: usize, wrong: String) {
    let names = Arc::new(StaleNames::default());
    let connector: Arc<dyn Connector> = names.clone();
    cluster.stop_node(follower).await;
    cluster.start_node_with(follower, Some(connector));
    eventually("the follower knows the leader", async || {
        cluster
            .poll_status(follower)
            .await
            .filter(|status| status.leader > 0 && !status.identity.is_empty())
    })
    .await;
    let mut client = cluster.coordinator(follower).await;
    let request = registration("a", "127.0.0.1:9");
    *names.0.lock().unwrap() = Some(wrong);
    // The follower forwards this call to the wrong node, which refuses it unless a stall has made that node
    // the leader.
    drop(client.register(request.clone()).await);
    *names.0.lock().unwrap() = None;
    until_known(async || client.register(request.clone()).await)
        .await
        .unwrap();
}
