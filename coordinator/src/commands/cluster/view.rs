//! Collects the status of all nodes of a cluster, starting from the address of any node. A node that does not
//! answer is listed with its error.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use unanimo_proto::v1;
use unanimo_transport::{BadAddress, Connector};

use super::{Operator, OperatorError};

/// Timeout of a status call. A paused process accepts connections and never answers.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes of a cluster, with their answers to an operator's status calls.
#[cfg_attr(test, derive(Default))]
pub(super) struct ClusterView {
    /// Sorted by id.
    pub(super) nodes: Vec<NodeView>,
    /// Nodes that the operator named, but that belong to another cluster of the same name. The nodes of a
    /// replaced cluster must not run.
    pub(super) foreign: Vec<NodeView>,
    pub(super) connections: SharedChannels,
}

pub(super) struct NodeView {
    pub(super) id: u64,
    /// The address at which the node answers, or at which other nodes list it.
    pub(super) address: String,
    pub(super) is_voter: bool,
    /// The node's status, or the error of the call.
    pub(super) answer: Result<NodeAnswer, String>,
}

pub(super) struct NodeAnswer {
    pub(super) status: v1::GetStatusReply,
    /// Time from the start of the status collection until this answer arrived.
    pub(super) arrived: Duration,
    pub(super) took: Duration,
}

impl NodeView {
    pub(super) fn status(&self) -> Option<&v1::GetStatusReply> {
        self.answer.as_ref().ok().map(|answer| &answer.status)
    }
}

impl ClusterView {
    /// Queries these nodes, and the members that they list. `patience` is the timeout of each call.
    ///
    /// # Errors
    ///
    /// None of the given nodes answers, or their clusters have different names.
    pub(super) async fn collect(
        connections: SharedChannels,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Self, OperatorError> {
        let begun = Instant::now();
        let (mut given, mut errors) = (Vec::new(), Vec::new());
        let asked = addresses
            .iter()
            .map(|address| ask(&connections, address, begun, patience));
        for (address, answer) in addresses.iter().zip(join_all(asked).await) {
            match answer {
                Ok(answer) => given.push(NodeView {
                    id: answer.status.node,
                    address: address.clone(),
                    is_voter: false,
                    answer: Ok(answer),
                }),
                Err(error) => errors.push((address, error)),
            }
        }
        if given.is_empty() {
            let errors = errors
                .iter()
                .map(|(address, error)| format!("{address}: {error}"));
            return Err(OperatorError::NoNode(errors.collect::<Vec<_>>().join("; ")));
        }
        let cluster = common_cluster(&given)?;
        let is_ours = |node: &NodeView| node.status().is_some_and(|status| cluster.includes(status));
        let (ours, foreign): (Vec<_>, Vec<_>) = given.into_iter().partition(is_ours);
        let mut nodes: BTreeMap<u64, NodeView> = ours.into_iter().map(|node| (node.id, node)).collect();
        // Two rounds, because the first answer may come from a lagging node that lists former members.
        for _ in 0..2 {
            let mut others = members(&nodes);
            others.retain(|member| !nodes.contains_key(&member.node));
            let (connections, errors) = (&connections, &errors);
            let asked = others.iter().map(|member| async move {
                // A second call to a paused node would double the wait.
                match errors.iter().find(|(address, _)| **address == member.address) {
                    Some((_, error)) => Err(error.clone()),
                    None => ask(connections, &member.address, begun, patience).await,
                }
            });
            let answers = join_all(asked).await;
            for (member, answer) in others.into_iter().zip(answers) {
                let node = NodeView {
                    id: member.node,
                    answer: answer.and_then(|answer| check_member(member.node, &cluster, answer)),
                    address: member.address,
                    is_voter: false,
                };
                nodes.insert(node.id, node);
            }
        }
        for member in members(&nodes) {
            if let Some(node) = nodes.get_mut(&member.node) {
                node.is_voter = member.voter;
            }
        }
        let nodes = nodes.into_values().collect();
        Ok(Self {
            nodes,
            foreign,
            connections,
        })
    }

    /// A client for a node, on the connection that has returned its status.
    pub(super) fn operator(&self, node: &NodeView) -> Result<Operator, OperatorError> {
        Operator::over(&self.connections, &node.address)
    }

    /// The leader, if it is ready to accept transactions.
    pub(super) fn leader(&self) -> Option<&NodeView> {
        let ready = self.answering().filter(|(_, status)| status.ready);
        // The highest term wins, because a deposed leader may still report itself as the leader.
        let latest = ready.max_by_key(|(_, status)| status.epoch);
        latest.map(|(node, _)| node)
    }

    pub(super) fn leader_status(&self) -> Option<&v1::GetStatusReply> {
        self.leader().and_then(NodeView::status)
    }

    /// The leader, or else any node that answers.
    pub(super) fn source(&self) -> Option<&NodeView> {
        self.leader()
            .or_else(|| self.answering().next().map(|(node, _)| node))
    }

    /// The leaders that the nodes have seen since their starts, the latest first. Each has the time at which
    /// the first of the nodes saw it.
    pub(super) fn elections(&self) -> Vec<v1::Election> {
        let mut by_term = BTreeMap::<u64, v1::Election>::new();
        for election in self.answering().flat_map(|(_, status)| &status.elections) {
            let first = by_term.entry(election.term).or_insert(*election);
            first.seen_ms = first.seen_ms.max(election.seen_ms);
        }
        by_term.into_values().rev().collect()
    }

    /// The status of the leader, or else of any node that answers.
    pub(super) fn status(&self) -> Option<&v1::GetStatusReply> {
        self.source().and_then(NodeView::status)
    }

    pub(super) fn slowest_answer(&self) -> Duration {
        let answers = self.nodes.iter().filter_map(|node| node.answer.as_ref().ok());
        answers.map(|answer| answer.took).max().unwrap_or_default()
    }

    pub(super) fn answering(&self) -> impl Iterator<Item = (&NodeView, &v1::GetStatusReply)> {
        self.nodes.iter().filter_map(|node| Some((node, node.status()?)))
    }
}

/// The cluster that a view shows.
#[derive(Default)]
struct ShownCluster {
    name: String,
    /// Empty if none of the nodes that the operator named knows the identity.
    identity: String,
}

impl ShownCluster {
    /// Whether a node with this status belongs to the cluster. A new node does not know the identity yet.
    fn includes(&self, status: &v1::GetStatusReply) -> bool {
        let (ours, theirs) = (&self.identity, &status.identity);
        status.cluster == self.name && (ours == theirs || ours.is_empty() || theirs.is_empty())
    }
}

async fn ask(
    connections: &SharedChannels,
    address: &str,
    begun: Instant,
    patience: Duration,
) -> Result<NodeAnswer, String> {
    let operator = Operator::over(connections, address).map_err(|error| error.to_string())?;
    let asked = Instant::now();
    let status = match timeout(patience, operator.status_of_node()).await {
        Ok(Ok(status)) => status,
        Ok(Err(OperatorError::Refused { message, .. })) => return Err(message),
        Ok(Err(error)) => return Err(error.to_string()),
        Err(_) => return Err(format!("no answer within {patience:?}")),
    };
    Ok(NodeAnswer {
        status,
        arrived: begun.elapsed(),
        took: asked.elapsed(),
    })
}

/// The leader's member list. Without a leader, the list of the node with the highest term and applied index.
fn members(nodes: &BTreeMap<u64, NodeView>) -> Vec<v1::NodeStatus> {
    let answers = nodes.values().filter_map(NodeView::status);
    let latest = answers.max_by_key(|status| (status.ready, status.epoch, status.applied_index));
    latest.map_or_else(Vec::new, |status| status.nodes.clone())
}

/// Rejects an answer from a different node at a member's address, because commands would otherwise reach the
/// wrong node or cluster.
fn check_member(member: u64, cluster: &ShownCluster, answer: NodeAnswer) -> Result<NodeAnswer, String> {
    let is_ours = cluster.includes(&answer.status);
    if is_ours && answer.status.node == member {
        return Ok(answer);
    }
    let status = answer.status;
    let (node, name, identity) = (status.node, status.cluster, status.identity);
    let found = match !is_ours && name == cluster.name {
        true => format!("another cluster of the same name, with identity {identity},"),
        false => format!("the cluster {name}"),
    };
    Err(format!("node {node} of {found} answers at its address"))
}

/// The cluster to which these nodes belong. If several clusters have the same name, a cluster with a leader
/// has priority, then the cluster with the most of these nodes, then the first one.
fn common_cluster(given: &[NodeView]) -> Result<ShownCluster, OperatorError> {
    let answers = || given.iter().filter_map(|node| Some((node, node.status()?)));
    let Some((first, status)) = answers().next() else {
        return Ok(ShownCluster::default());
    };
    if let Some((node, other)) = answers().find(|(_, other)| other.cluster != status.cluster) {
        return Err(OperatorError::Refused {
            address: node.address.clone(),
            message: format!(
                "it belongs to the cluster {}, and {} to {}: name nodes of one cluster",
                other.cluster, first.address, status.cluster
            ),
        });
    }
    let identified = answers().map(|(_, status)| status);
    let identified: Vec<_> = identified.filter(|status| !status.identity.is_empty()).collect();
    let shown = identified.iter().min_by_key(|status| {
        let same = identified
            .iter()
            .filter(|other| other.identity == status.identity);
        // A leader that has lost its majority still reports a live leader, and so do its remaining followers.
        let is_lost = same
            .clone()
            .any(|other| other.node == status.leader && !other.ready);
        // A ready leader is the best evidence of a live cluster, and a follower that hears one the next best.
        (
            !status.ready,
            is_lost || !status.hears_leader,
            Reverse(same.count()),
        )
    });
    Ok(ShownCluster {
        name: status.cluster.clone(),
        identity: shown.map_or_else(String::new, |shown| shown.identity.clone()),
    })
}

/// A connector with one connection to each address, shared by concurrent calls. A load balancer's address
/// leads to several nodes, so a second connection to it could reach a follower although the first one reached
/// the leader.
#[derive(Clone)]
pub(crate) struct SharedChannels {
    connector: Arc<dyn Connector>,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl SharedChannels {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self {
            connector,
            channels: Arc::default(),
        }
    }
}

#[cfg(test)]
impl Default for SharedChannels {
    fn default() -> Self {
        Self::new(unanimo_transport::TcpConnector::shared())
    }
}

impl Connector for SharedChannels {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.connector.channel(address)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node: u64, cluster: &str, identity: &str) -> NodeAnswer {
        NodeAnswer {
            status: v1::GetStatusReply {
                node,
                cluster: cluster.to_owned(),
                identity: identity.to_owned(),
                ..Default::default()
            },
            arrived: Duration::ZERO,
            took: Duration::ZERO,
        }
    }

    #[test]
    fn a_reply_must_match_the_node_id_and_cluster() {
        let shop = ShownCluster {
            name: "shop".to_owned(),
            identity: "new".to_owned(),
        };
        for (node, cluster, identity, is_member) in [
            (2, "shop", "new", true),
            (2, "shop", "", true),
            (2, "shop", "lost", false),
            (3, "shop", "new", false),
            (2, "bank", "new", false),
        ] {
            let checked = check_member(2, &shop, answer(node, cluster, identity));
            assert_eq!(checked.is_ok(), is_member, "{node} of {cluster}, {identity}");
        }
    }

    /// A node that receives heartbeats from this leader; 0 means no leader.
    fn hearing(leader: u64, node: u64, identity: &str) -> NodeView {
        let mut answer = answer(node, "shop", identity);
        (answer.status.leader, answer.status.hears_leader) = (leader, leader > 0);
        NodeView {
            id: node,
            address: String::new(),
            is_voter: false,
            answer: Ok(answer),
        }
    }

    #[test]
    fn of_two_clusters_with_one_name_the_first_one_with_a_leader_is_shown() {
        for (lost, new, shown) in [(0, 0, "lost"), (0, 2, "new"), (2, 2, "lost")] {
            let given = [
                hearing(0, 1, ""),
                hearing(lost, 1, "lost"),
                hearing(new, 1, "new"),
            ];
            let cluster = common_cluster(&given).unwrap();
            assert_eq!(cluster.identity, shown, "{lost}, {new}");
        }
    }

    #[test]
    fn a_leader_without_a_quorum_does_not_hide_the_replacement_cluster() {
        for (leader, nodes, shown) in [(5, 1, "new"), (0, 1, "lost"), (0, 3, "new")] {
            // Node 1 led the lost cluster, and was not deposed.
            let lost = [1, 2].map(|node| hearing(1, node, "lost"));
            let new = (4..4 + nodes).map(|node| hearing(leader, node, "new"));
            let given: Vec<NodeView> = lost.into_iter().chain(new).collect();
            let cluster = common_cluster(&given).unwrap();
            assert_eq!(cluster.identity, shown, "{leader}, {nodes}");
        }
    }
}
