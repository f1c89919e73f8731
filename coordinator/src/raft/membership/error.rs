//! Why a change of the membership is refused or unfinished.

use std::time::Duration;

use thiserror::Error;
use unanimo_core::table::Level;

use super::quorum::NoMajority;
use crate::raft::error::ProposeError;
use crate::raft::types::{Leader, NodeId};

#[derive(Clone, Debug, Error)]
pub(crate) enum MembershipError {
    #[error("this node is already part of a cluster")]
    Formed,
    /// This node has to be one of the members of the cluster that it forms.
    #[error("node {node} is not among the members of the cluster to be formed")]
    NotAMember { node: NodeId },
    /// This node is not the leader. Nothing was changed.
    #[error("this node is not the leader{}", leader.as_ref().map_or(String::new(), |leader| format!("; {} is", leader.node)))]
    NotLeader { leader: Option<Leader> },
    /// The id belonged to a removed node. A node that lost its data may have forgotten its votes, so it has
    /// to return under a new id.
    #[error("node id {node} was used before and cannot be reused; choose a new id")]
    UsedBefore { node: NodeId },
    #[error("node {node} is not a member of the cluster")]
    NoMember { node: NodeId },
    /// The new node stopped answering before it became a voter, and was removed. It may be added again if it
    /// keeps its data folder.
    #[error(
        "node {node} stopped answering before it had caught up, and is not a member. Start it with its own data folder, then \
         add it again"
    )]
    LearnerRemoved { node: NodeId },
    #[error("node {node} is the last voter of the cluster and cannot be removed")]
    LastVoter { node: NodeId },
    /// The change would leave the cluster without a reachable majority of voters. It was not made, but a new
    /// node may remain a learner.
    #[error(
        "refused, because the cluster would have no quorum: {0}. Start the unreachable nodes first, or remove one of them \
         instead"
    )]
    NoMajority(NoMajority),
    #[error("node {node} is a learner, so it cannot lead; `unanimo add-node` makes it a voter")]
    NotAVoter { node: NodeId },
    /// The node did not answer. Nothing was changed.
    #[error("node {node} is unreachable from the leader; check its process and network, then try again")]
    Unreachable { node: NodeId },
    /// The successor cannot lead yet. This node remains the leader.
    #[error("node {node} lacks {entries} entries of the log; try again when it has caught up")]
    Lagging { node: NodeId, entries: u64 },
    /// The successor's current Raft vote differs from this leader's, because it has seen another election.
    /// Nothing was changed.
    #[error("node {node} refused the leadership because it has seen another election; try again")]
    VoteChanged { node: NodeId },
    /// No quorum confirmed the read barrier before a change, or the pending proposals before a transfer.
    /// Nothing was changed.
    #[error("timed out waiting for a quorum; nothing was changed, try again")]
    Unconfirmed,
    /// An earlier change ran for the whole timeout. Nothing was changed.
    #[error(
        "another membership change or upgrade is in progress; nothing was changed, see `unanimo status` and try again"
    )]
    Busy,
    /// The successor did not become leader within the timeout. This node or another one leads.
    #[error("node {node} has not become leader within {timeout:?}; `unanimo status` shows the leader")]
    TransferTimedOut { node: NodeId, timeout: Duration },
    /// The node's version does not support the cluster's level. Nothing was changed.
    #[error(
        "node {node} at {address} supports up to level {highest}, but the cluster is at level {level}: upgrade it to the other nodes' \
         version, and add it again; nothing was changed"
    )]
    TooOld {
        node: NodeId,
        address: String,
        /// The highest level that the node supports.
        highest: Level,
        level: Level,
    },
    /// The new node is still a learner. A retry continues from there.
    #[error("node {node} has not caught up yet; add it again to continue")]
    CatchingUp { node: NodeId },
    #[error(
        "the change has not finished within {timeout:?} and continues; `unanimo status` shows its result"
    )]
    Unfinished { timeout: Duration },
    #[error("outcome of the membership change unknown, see `unanimo status`: {reason}")]
    Unknown { reason: String },
    #[error("the replica has stopped: {0}")]
    Failed(String),
}

impl MembershipError {
    /// Whether the change may have taken effect, or still may.
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(
            self,
            Self::CatchingUp { .. }
                | Self::TransferTimedOut { .. }
                | Self::Unfinished { .. }
                | Self::Unknown { .. }
                | Self::Failed(_)
        )
    }
}

/// Converts the error of a read barrier that fails before a change.
impl From<ProposeError> for MembershipError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::Failed(reason) => Self::Failed(reason),
            ProposeError::Busy
            | ProposeError::TooLarge { .. }
            | ProposeError::CrowdedKey { .. }
            | ProposeError::Unknown => Self::Unconfirmed,
        }
    }
}
