//! Adds nodes to the cluster and corrects the addresses of members, on the leader.
//!
//! Before it changes the membership, the leader checks that the expected node replies at the given address.

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, sleep};
use unanimo_core::table::Level;
use unanimo_transport::{BadAddress, Connector};

use super::peer::Answer;
use super::{LocalNode, PeerError, PeerNode};
use crate::raft::{MemberState, MembershipError, NodeId, ProposeError, Replica};

/// How long a node that has just been started may take to reply.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a new node may take to confirm with its peers that it is new.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that does not reply for this long counts as dead. A restart, a stalled disk or a lost packet causes
/// a shorter silence.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries other nodes, and changes the membership on the leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterNodes {
    pub(super) local: LocalNode,
    pub(super) replica: Replica,
    pub(super) connector: Arc<dyn Connector>,
}

/// The caller that adds a node or corrects its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// An operator, or any caller over a connection without TLS.
    Operator,
    /// The node itself, which may only correct its address.
    Node,
}

/// Why a node was not added, or its address not corrected.
#[derive(Debug, Error)]
pub(crate) enum AddError {
    #[error(
        "AddNode needs the role operator, because node {} is not a member of the cluster: use `unanimo add-node`; nothing was changed",
        node.0
    )]
    NeedsOperator { node: NodeId },
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    UnprovenLeadership(#[from] ProposeError),
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    #[error("node {node} was not added, and its id stays free: {source}")]
    NodeNotFound { node: NodeId, source: PeerError },
    #[error(
        "node {node} was not added, and its id stays free: {address} already belongs to a cluster. A node joins with an \
         empty folder and an id that was never used"
    )]
    NotNew { node: NodeId, address: String },
    #[error(
        "node {node} was not added, and its id stays free: {address} answers, but has not confirmed with this cluster's leader that it is \
         new. Start it with `join = true` and the nodes of this cluster as peers; see its log for the cause"
    )]
    NotReady { node: NodeId, address: String },
    #[error("node {node} is a member, but is not running: {source}")]
    NotRunning { node: NodeId, source: PeerError },
    #[error("cannot change the address of node {node}, which stays at {listed}: {source}")]
    NotMoved {
        node: NodeId,
        listed: String,
        source: PeerError,
    },
    #[error(
        "node {node} is a member, but {address} has an empty folder: its disk was lost. Add it under a new id, and remove \
         node {node}"
    )]
    Empty { node: NodeId, address: String },
    #[error(
        "cannot change the address of node {node}: a process with its id and an empty folder runs at {listed}. Stop that process"
    )]
    OldAddressInUse { node: NodeId, listed: String },
    #[error(
        "node {node} runs twice, at {listed} and at {address}, from copies of one data folder. Stop the copy, and never \
         start it again"
    )]
    DuplicateNode {
        node: NodeId,
        listed: String,
        address: String,
    },
    #[error(
        "node {node} at {address} runs from an old copy of its data folder: its log ends at entry {last}, but it has acknowledged entry \
         {confirmed}. Stop the copy, and never start it again. If the node's own folder is lost, replace the node by an empty one under a \
         new id"
    )]
    Outdated {
        node: NodeId,
        address: String,
        last: u64,
        confirmed: u64,
    },
}

impl AddError {
    /// True if the node runs from a copy of a member's data folder. The copy must exit, because it could take
    /// the member's place while the member is down.
    pub(crate) fn is_copy(&self) -> bool {
        matches!(self, Self::DuplicateNode { .. } | Self::Outdated { .. })
    }

    /// Whether the outcome is unknown: the node may yet be added, or its address corrected.
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self, Self::Membership(error) if error.is_unfinished())
    }
}

impl ClusterNodes {
    pub(crate) fn new(local: LocalNode, replica: Replica, connector: Arc<dyn Connector>) -> Self {
        Self {
            local,
            replica,
            connector,
        }
    }

    /// Adds a new node, or corrects the address of a member that has moved. Returns false if nothing had to
    /// change, because the node is already a voter at this address.
    pub(crate) async fn add(
        &self,
        node: NodeId,
        address: String,
        requester: Requester,
    ) -> Result<bool, AddError> {
        // An interrupted membership change has to be finished first, because between its two steps (joint
        // consensus) a new node already counts as a voter.
        self.replica.finish_change().await?;
        let peer = PeerNode::new(node, address.as_str(), &*self.connector)?;
        let term = self.replica.status().term;
        let Answer { status, .. } = match self.replica.member_state(node, &address).await? {
            MemberState::Unknown | MemberState::RemovedLearner if requester == Requester::Node => {
                return Err(AddError::NeedsOperator { node });
            }
            MemberState::Voter => {
                self.check_running(&peer).await?;
                self.replica.prove_leadership(term).await?;
                return Ok(false);
            }
            MemberState::Unknown => self.until_new(&peer).await?,
            MemberState::RemovedLearner => self.until_started(&peer).await?,
            MemberState::Learner => match self.until_started(&peer).await {
                Ok(answer) => answer,
                // An earlier call added this learner and may still be in progress, so the learner is removed
                // only if it is dead.
                Err(gone) => match self.remove_dead_learner(&peer).await? {
                    true => return Err(gone),
                    false => return Err(MembershipError::CatchingUp { node }.into()),
                },
            },
            MemberState::AtOtherAddress { listed } => self.check_moved(&peer, listed).await?,
        };
        tracing::info!(%node, address, last_log = status.last_log_index, "adding the node to the cluster");
        let level = Level(status.highest_level);
        let added = match requester {
            Requester::Operator => self.replica.add_node(node, address, level).await,
            Requester::Node => self.replica.update_member(node, address, level).await,
        };
        match added {
            // An operator has removed the learner meanwhile.
            Err(MembershipError::NoMember { node }) => Err(AddError::NeedsOperator { node }),
            Err(error @ (MembershipError::CatchingUp { .. } | MembershipError::NoMajority(_))) => {
                match self.remove_dead_learner(&peer).await? {
                    true => Err(MembershipError::LearnerRemoved { node }.into()),
                    false => Err(error.into()),
                }
            }
            added => {
                added?;
                Ok(true)
            }
        }
    }

    /// Removes a learner if its process is gone. Returns true if it was removed.
    async fn remove_dead_learner(&self, peer: &PeerNode) -> Result<bool, MembershipError> {
        let (nodes, peer) = (self.clone(), peer.clone());
        let node = peer.node;
        let is_gone = async move { nodes.status_within(&peer, SILENCE_TIMEOUT).await.is_err() };
        self.replica.remove_dead_learner(node, is_gone).await
    }

    /// The status of a peer. Fails if the peer belongs to another cluster of the same name.
    pub(super) async fn status(&self, peer: &PeerNode) -> Result<Answer, PeerError> {
        let answer = peer.status(&self.local.cluster).await?;
        let ours = self
            .replica
            .settings()
            .map(|settings| settings.identity.to_string());
        let theirs = &answer.status.identity;
        match ours {
            Some(ours) if !theirs.is_empty() && *theirs != ours => Err(PeerError::Foreign {
                address: peer.address.clone(),
                reason: format!(
                    "it belongs to another cluster of the same name, {theirs}; this one is {ours}"
                ),
            }),
            _ => Ok(answer),
        }
    }

    /// Retries until the node replies or the timeout has passed.
    async fn status_within(&self, peer: &PeerNode, timeout: Duration) -> Result<Answer, PeerError> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.status(peer).await {
                Err(PeerError::Unreachable { .. }) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                answer => return answer,
            }
        }
    }

    async fn until_started(&self, peer: &PeerNode) -> Result<Answer, AddError> {
        let answer = self.status_within(peer, START_TIMEOUT).await;
        answer.map_err(|source| AddError::NodeNotFound {
            node: peer.node,
            source,
        })
    }

    /// Waits until the node has confirmed with its peers that it is new. If the leader added it to the
    /// membership before that, the node would find its id known and conclude that its disk was lost.
    async fn until_new(&self, peer: &PeerNode) -> Result<Answer, AddError> {
        let (node, address) = (peer.node, peer.address.clone());
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        loop {
            let answer = self.until_started(peer).await?;
            if answer.status.formed {
                return Err(AddError::NotNew { node, address });
            }
            if answer.status.waiting_to_form {
                return Ok(answer);
            }
            if Instant::now() >= deadline {
                return Err(AddError::NotReady { node, address });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that a member runs at its address, and has not lost its data folder.
    async fn check_running(&self, peer: &PeerNode) -> Result<(), AddError> {
        let (node, address) = (peer.node, peer.address.clone());
        match self.status_within(peer, START_TIMEOUT).await {
            Ok(answer) if answer.status.formed => Ok(()),
            Ok(_) => Err(AddError::Empty { node, address }),
            Err(source) => Err(AddError::NotRunning { node, source }),
        }
    }

    /// Checks that a member runs at its new address with all its data, and that no second process runs as
    /// this member at the old address.
    async fn check_moved(&self, peer: &PeerNode, listed: String) -> Result<Answer, AddError> {
        let (node, address) = (peer.node, peer.address.clone());
        let not_moved = |source| AddError::NotMoved {
            node,
            listed: listed.clone(),
            source,
        };
        let answer = self.status(peer).await.map_err(not_moved)?;
        if !answer.status.formed {
            return Err(AddError::Empty { node, address });
        }
        let former = PeerNode::new(node, listed.as_str(), &*self.connector)?;
        let term = self.replica.status().term;
        if let Ok(former) = self.status_within(&former, SILENCE_TIMEOUT).await
            && former.process != answer.process
        {
            // A supervisor may have restarted the node without its folder. The moved node is no copy then,
            // and must not exit.
            if !former.status.formed {
                return Err(AddError::OldAddressInUse { node, listed });
            }
            self.replica.prove_leadership(term).await?;
            return Err(AddError::DuplicateNode {
                node,
                listed,
                address,
            });
        }
        // Reads the match index before asking for the node's last log index. In the opposite order, entries
        // acknowledged in between would make the node look stale.
        let confirmed = self.replica.match_index(node);
        let answer = self.status(peer).await.map_err(not_moved)?;
        if let Err(outdated) = check_log(peer, answer.status.last_log_index, confirmed) {
            // Proves leadership first, because a newer leader may have truncated entries that the node
            // acknowledged only to this leader.
            self.replica.prove_leadership(term).await?;
            return Err(outdated);
        }
        Ok(answer)
    }
}

/// Refuses a node whose log lacks entries that it has acknowledged. It runs from a stale copy of its data,
/// and may also have forgotten its Raft votes.
fn check_log(peer: &PeerNode, last: u64, confirmed: Option<u64>) -> Result<(), AddError> {
    match confirmed {
        Some(confirmed) if last < confirmed => Err(AddError::Outdated {
            node: peer.node,
            address: peer.address.clone(),
            last,
            confirmed,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use unanimo_transport::TcpConnector;

    use super::*;

    #[tokio::test]
    async fn a_node_that_lacks_confirmed_entries_is_refused_as_a_copy() {
        let peer = PeerNode::new(NodeId(2), "node-2:7102", &TcpConnector::allow_plain_text(true)).unwrap();
        for (last, confirmed) in [(0, None), (7, None), (7, Some(7)), (8, Some(7))] {
            assert!(
                check_log(&peer, last, confirmed).is_ok(),
                "{last} after {confirmed:?}"
            );
        }
        let error = check_log(&peer, 6, Some(7)).unwrap_err();
        assert!(error.is_copy(), "{error}");
    }
}
