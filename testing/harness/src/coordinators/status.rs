//! Asks coordinator nodes for their status.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tonic::transport::Channel;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::get_status_reply::Role;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest};
use unanimo_transport::{BadAddress, Connector};

/// Asks the nodes of a cluster for their status. Clones share their connections.
///
/// A paused node never answers, so each call has a short timeout. A slow node may miss that, too: `None`
/// means "not now", and callers poll.
#[derive(Clone, Debug)]
pub struct StatusClient {
    nodes: BTreeMap<u64, AdminClient<Channel>>,
    timeout: Duration,
}

impl StatusClient {
    /// A client of the nodes with these ids and addresses, which connects at its first use. Needs a runtime.
    pub fn new(
        nodes: impl IntoIterator<Item = (u64, String)>,
        connector: &dyn Connector,
    ) -> Result<Self, BadAddress> {
        let client =
            |(node, address): (u64, String)| Ok((node, AdminClient::new(connector.channel(&address)?)));
        Ok(Self {
            nodes: nodes.into_iter().map(client).collect::<Result<_, BadAddress>>()?,
            timeout: Duration::from_millis(500),
        })
    }

    /// Sets the timeout of each call. The default is half a second.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The ids of the nodes.
    pub fn nodes(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The client of a node's `Admin` service, without a timeout. Panics if the node is unknown.
    pub fn admin(&self, node: u64) -> AdminClient<Channel> {
        self.nodes[&node].clone()
    }

    /// The status of a node, if it answers.
    pub async fn status(&self, node: u64) -> Option<GetStatusReply> {
        let mut admin = self.admin(node);
        let reply = tokio::time::timeout(self.timeout, admin.get_status(GetStatusRequest::default())).await;
        Some(reply.ok()?.ok()?.into_inner())
    }

    /// The status of the leader, if there is one that accepts transactions.
    pub async fn leader(&self) -> Option<GetStatusReply> {
        let mut statuses = FuturesUnordered::new();
        for &node in self.nodes.keys() {
            statuses.push(self.status(node));
        }
        // Returns at the first reply of a ready leader, because waiting for a dead node would cost a timeout.
        while let Some(status) = statuses.next().await {
            if let Some(status) = status
                && status.role() == Role::Leader
                && status.ready
            {
                return Some(status);
            }
        }
        None
    }

    /// The status of the leader, if the participants with these names have registered. Otherwise says what is
    /// missing.
    pub async fn check_registered(&self, names: &[&str]) -> Result<GetStatusReply, String> {
        let leader = self.leader().await.ok_or("there is no leader")?;
        for name in names {
            if !leader.participants.iter().any(|known| known.participant == *name) {
                return Err(format!("{name} is not registered"));
            }
        }
        Ok(leader)
    }

    /// The status of the leader, if no transaction is in flight and every decision is delivered. Otherwise
    /// says what is missing.
    pub async fn check_idle(&self) -> Result<GetStatusReply, String> {
        let leader = self.leader().await.ok_or("there is no leader")?;
        match (leader.in_flight, leader.completing) {
            (0, 0) => Ok(leader),
            (in_flight, completing) => Err(format!(
                "the leader has {in_flight} transactions in flight and {completing} decisions to deliver"
            )),
        }
    }

    /// Whether every node follows the leader, and has all entries that the leader has applied. Only then does
    /// the cluster go on at once if any one node is killed.
    pub async fn all_caught_up(&self) -> bool {
        let Some(leader) = self.leader().await else {
            return false;
        };
        for node in self.nodes() {
            // The node is asked after the leader, so its log may be ahead of the index that the leader
            // reported.
            let is_caught_up = self.status(node).await.is_some_and(|status| {
                status.leader == leader.node && status.last_log_index >= leader.applied_index
            });
            if !is_caught_up {
                return false;
            }
        }
        true
    }
}
