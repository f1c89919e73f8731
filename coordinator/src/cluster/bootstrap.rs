//! Brings a node that starts without data into a cluster, and refuses one that has lost its data (R11).
//!
//! **Forming.** The node polls all peers in its configuration. Once all have replied that they belong to no
//! cluster either, it writes the `Waiting` marker and waits. When all nodes wait, the one with the lowest id
//! forms the cluster and contacts the others through Raft.
//!
//! **Joining.** The node waits for the leader to confirm that its id was never used. A follower cannot
//! confirm that, because it may not have applied the addition or removal of this id yet.
//!
//! **Lost data.** A node whose disk was wiped looks new, but its peers know it. It may have voted and
//! acknowledged entries, so it refuses to start. A node that was stopped, but not wiped, during cluster
//! formation still has its `Waiting` marker. A node writes the `Formed` marker before its first reply to a
//! member, so a node with `Formed` and no log has lost its data. A node with only `Waiting` also refuses to
//! start if a peer reports that the node has acknowledged log entries.
//!
//! **Wrong configuration.** Nodes may be configured for different clusters, or two nodes with the same id. A
//! node whose configuration contradicts most of its peers exits; the others wait until the configuration is
//! corrected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use unanimo_journal::Disk;
use unanimo_trace::LogLimiter;
use unanimo_transport::Connector;

use super::markers::{Marker, Markers};
use super::peer::Answer;
use super::{BootstrapError, LocalNode, PeerError, PeerNode};
use crate::config::Config;
use crate::raft::{NodeId, Replica};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Brings one node into its cluster.
pub(crate) struct Bootstrap {
    local: LocalNode,
    peers: BTreeMap<NodeId, String>,
    join: bool,
    replica: Replica,
    markers: Markers,
    connector: Arc<dyn Connector>,
    admitted: Arc<AtomicBool>,
}

/// A peer's report about itself and this node.
enum PeerReply {
    Failed(PeerError),
    /// The peer belongs to no cluster yet.
    New {
        waiting: bool,
    },
    Member(MemberReply),
}

struct MemberReply {
    /// This node is among the members.
    is_listed: bool,
    /// This node's id belongs, or once belonged, to a member.
    is_known: bool,
    /// This node has acknowledged log entries to the peer, so it has, or had, a log.
    has_confirmed: bool,
    /// The peer is the leader and has applied all earlier decisions.
    leads: bool,
    leader: Option<(NodeId, String)>,
}

impl Bootstrap {
    /// `admitted` is set once this node may take part in the cluster: either it already was a member, or its
    /// peers have confirmed that it is new.
    pub(crate) fn new(
        local: LocalNode,
        config: &Config,
        replica: Replica,
        folder: Arc<dyn Disk>,
        connector: Arc<dyn Connector>,
        admitted: Arc<AtomicBool>,
    ) -> Self {
        Self {
            markers: Markers::new(folder, &local),
            local,
            peers: config.peers.clone(),
            join: config.join,
            replica,
            connector,
            admitted,
        }
    }

    /// Forms or joins the cluster, without a timeout, then watches for evidence that this node runs from a
    /// stale copy of a member's data folder. Returns only when the node has to exit, with the reason.
    pub(crate) async fn run(self) -> BootstrapError {
        match self.enter_cluster().await {
            Ok(()) => BootstrapError::Copy {
                reason: self.replica.until_stale_copy().await,
            },
            Err(error) => error,
        }
    }

    async fn enter_cluster(&self) -> Result<(), BootstrapError> {
        if !self.replica.is_formed() {
            if self.markers.has(Marker::Formed)? {
                return Err(BootstrapError::LogMissing { node: self.local.id });
            }
            self.find_cluster().await?;
        }
        if !self.markers.has(Marker::Formed)? {
            self.markers.write(Marker::Formed)?;
        }
        Ok(())
    }

    async fn find_cluster(&self) -> Result<(), BootstrapError> {
        let mut is_new = self.markers.has(Marker::Waiting)?;
        let mut peers = self.configured_peers()?;
        let waiting_log = LogLimiter::once_per(LOG_INTERVAL);
        loop {
            let replies: Vec<PeerReply> = join_all(peers.iter().map(|peer| self.poll(peer))).await;
            // Checks after the replies have arrived, because this node may have received a log meanwhile. A
            // peer that knows its id is then no evidence of lost data.
            if self.replica.is_formed() {
                return Ok(());
            }
            self.check_no_data_lost(&replies, &peers, is_new)?;
            self.check_configuration(&replies)?;
            if !is_new && self.is_confirmed_new(&replies) {
                self.markers.write(Marker::Waiting)?;
                is_new = true;
            }
            if is_new {
                self.admitted.store(true, Ordering::Relaxed);
                self.replica.admit(self.markers.writer(Marker::Formed));
                if self.forms_cluster(&replies) {
                    return self.form_cluster().await;
                }
            }
            if waiting_log.admit().is_some() {
                log_missing(&replies, &peers);
                if self.join && replies.iter().all(|reply| matches!(reply, PeerReply::New { .. })) {
                    tracing::warn!(
                        "waiting to join: no peer belongs to a cluster; list the cluster's nodes in `peers`, or set `join = false` to form one"
                    );
                }
            }
            self.add_leader(&replies, &mut peers)?;
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_confirmed_new(&self, replies: &[PeerReply]) -> bool {
        if self.join {
            let leads = |reply: &PeerReply| matches!(reply, PeerReply::Member(member) if member.leads);
            replies.iter().any(leads)
        } else {
            let is_new = |reply: &PeerReply| matches!(reply, PeerReply::New { .. });
            replies.iter().all(is_new)
        }
    }

    /// True on the node with the lowest id, once all others wait.
    fn forms_cluster(&self, replies: &[PeerReply]) -> bool {
        let waits = |reply: &PeerReply| matches!(reply, PeerReply::New { waiting: true });
        let is_first = self.peers.keys().next() == Some(&self.local.id);
        !self.join && is_first && replies.iter().all(waits)
    }

    async fn form_cluster(&self) -> Result<(), BootstrapError> {
        tracing::info!(nodes = self.peers.len(), "forming the cluster");
        let formed = self.replica.form(self.peers.clone()).await;
        formed.map_err(|error| BootstrapError::Raft(error.to_string()))
    }

    /// Adds the leader to the polled peers of a joining node: the leader may have joined after this node's
    /// configuration was written.
    fn add_leader(&self, replies: &[PeerReply], peers: &mut Vec<PeerNode>) -> Result<(), BootstrapError> {
        if !self.join {
            return Ok(());
        }
        for reply in replies {
            if let PeerReply::Member(member) = reply
                && let Some((leader, address)) = &member.leader
                && *leader != self.local.id
                && peers.iter().all(|peer| peer.node != *leader)
            {
                peers.push(PeerNode::new(*leader, address.as_str(), &*self.connector)?);
            }
        }
        Ok(())
    }

    fn configured_peers(&self) -> Result<Vec<PeerNode>, BootstrapError> {
        let others = self.peers.iter().filter(|(node, _)| **node != self.local.id);
        let peer = |(node, address): (&NodeId, &String)| {
            Ok(PeerNode::new(*node, address.as_str(), &*self.connector)?)
        };
        others.map(peer).collect()
    }

    async fn poll(&self, peer: &PeerNode) -> PeerReply {
        let status = match peer.status(&self.local.cluster).await {
            Ok(Answer { status, .. }) => status,
            Err(error) => return PeerReply::Failed(error),
        };
        if !status.formed {
            return PeerReply::New {
                waiting: status.waiting_to_form,
            };
        }
        let this_node = self.local.id.0;
        let listed = status.nodes.iter().find(|known| known.node == this_node);
        PeerReply::Member(MemberReply {
            is_listed: listed.is_some(),
            is_known: listed.is_some() || status.known_nodes.contains(&this_node),
            has_confirmed: listed.is_some_and(|listed| listed.confirmed),
            leads: status.ready,
            leader: (status.leader != 0).then_some((NodeId(status.leader), status.leader_address)),
        })
    }

    /// Refuses a configuration that puts this node at another node's address, or that contradicts most peers.
    /// If only a minority disagrees, the minority may be misconfigured instead.
    fn check_configuration(&self, replies: &[PeerReply]) -> Result<(), BootstrapError> {
        let node = self.local.id;
        let mut problems = Vec::new();
        for reply in replies {
            match reply {
                PeerReply::Failed(PeerError::OtherNode {
                    address,
                    expected,
                    process,
                    ..
                }) if *process == self.local.process => {
                    return Err(BootstrapError::WrongAddress {
                        node,
                        address: address.clone(),
                        other: *expected,
                    });
                }
                PeerReply::Failed(problem @ (PeerError::OtherNode { .. } | PeerError::Foreign { .. })) => {
                    problems.push(problem.clone());
                }
                PeerReply::Failed(PeerError::Unreachable { .. })
                | PeerReply::New { .. }
                | PeerReply::Member(_) => {}
            }
        }
        if problems.len() * 2 > replies.len() {
            return Err(BootstrapError::WrongConfiguration { node, problems });
        }
        Ok(())
    }

    /// Refuses to start if a peer's report shows that this node has lost its log. Before the node has written
    /// its `Waiting` marker (`is_new`), a peer that knows its id is evidence enough. After that, the peer
    /// must report that the node has acknowledged log entries or was removed.
    fn check_no_data_lost(
        &self,
        replies: &[PeerReply],
        peers: &[PeerNode],
        is_new: bool,
    ) -> Result<(), BootstrapError> {
        for (reply, peer) in replies.iter().zip(peers) {
            let PeerReply::Member(member) = reply else {
                continue;
            };
            let was_removed = member.is_known && !member.is_listed;
            if member.has_confirmed || was_removed || (member.is_known && !is_new) {
                return Err(BootstrapError::DataLost {
                    node: self.local.id,
                    peer: peer.address.clone(),
                });
            }
        }
        Ok(())
    }
}

fn log_missing(replies: &[PeerReply], peers: &[PeerNode]) {
    for (reply, PeerNode { node, address, .. }) in replies.iter().zip(peers) {
        match reply {
            PeerReply::Failed(error @ PeerError::Unreachable { .. }) => {
                tracing::info!(%node, %error, "waiting for a peer");
            }
            PeerReply::Failed(error) => {
                tracing::warn!(%node, %error, "waiting for a peer: correct its configuration or this node's");
            }
            PeerReply::Member(member) if !member.is_listed => {
                tracing::info!(%node, address, leads = member.leads, "waiting to join: the peer's cluster does not list this node; run `unanimo add-node` at its leader");
            }
            PeerReply::New { .. } | PeerReply::Member(_) => {}
        }
    }
}
