//! The cluster's record of a node that an operator wants to add.

use openraft::{EntryPayload, LogIdOptionExt as _, RaftLogReader as _};

use super::error::MembershipError;
use crate::raft::adapter::type_config::{Metrics, leads};
use crate::raft::replica::Replica;
use crate::raft::types::NodeId;

/// Entries read from the log in one call.
const PAGE: u64 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The id was never used.
    Unknown,
    /// The node was removed while it was still a learner, so its id can be reused.
    RemovedLearner,
    Learner,
    Voter,
    /// The membership lists the node at another address.
    AtOtherAddress {
        listed: String,
    },
}

impl Replica {
    /// The cluster's record of `node`, which is expected at `address`.
    ///
    /// # Errors
    ///
    /// [`MembershipError::UsedBefore`] for a removed voter.
    pub(crate) async fn member_state(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<MemberState, MembershipError> {
        let metrics = self.require_leader()?;
        if let Some(known) = metrics.membership_config.get_node(&node.0) {
            let listed = known.addr.clone();
            return match listed == address {
                false => Ok(MemberState::AtOtherAddress { listed }),
                true if self.is_voter(node)? => Ok(MemberState::Voter),
                true => Ok(MemberState::Learner),
            };
        }
        if !self.shared.storage.applied().known_nodes.contains(&node.0) {
            return Ok(MemberState::Unknown);
        }
        match self.was_only_learner(node).await? {
            true => Ok(MemberState::RemovedLearner),
            false => Err(MembershipError::UsedBefore { node }),
        }
    }

    pub(super) fn is_voter(&self, node: NodeId) -> Result<bool, MembershipError> {
        let membership = self.require_leader()?.membership_config;
        Ok(membership.voter_ids().any(|voter| voter == node.0))
    }

    /// Whether the log proves that a removed node never was a voter.
    ///
    /// The id of a removed voter is not reused, because the node may have voted, or acknowledged entries as
    /// part of their commit quorum. A learner has done neither. A voter's id never returns as a learner, so
    /// it suffices that the log lists the node as a learner and never as a voter.
    async fn was_only_learner(&self, node: NodeId) -> Result<bool, MembershipError> {
        let mut log = self.shared.storage.log().clone();
        let (purged, last) = log.bounds();
        let (mut from, end) = (purged.next_index(), last.next_index());
        let mut was_learner = false;
        while from < end {
            let until = end.min(from + PAGE);
            let entries = log.try_get_log_entries(from..until).await;
            let entries = entries.map_err(|error| MembershipError::Failed(error.to_string()))?;
            // A short page means a concurrent purge, which may have removed the promotion of a learner seen
            // in earlier pages.
            if (entries.len() as u64) < until - from {
                was_learner = false;
            }
            for entry in entries {
                let EntryPayload::Membership(membership) = entry.payload else {
                    continue;
                };
                if membership.voter_ids().any(|voter| voter == node.0) {
                    return Ok(false);
                }
                was_learner |= membership.get_node(&node.0).is_some();
            }
            from = until;
        }
        Ok(was_learner)
    }

    /// The metrics, if this node leads.
    pub(in crate::raft) fn require_leader(&self) -> Result<Metrics, MembershipError> {
        let metrics = self.metrics();
        if leads(&metrics) {
            return Ok(metrics);
        }
        let leader = self.shared.leadership.borrow().leader.clone();
        Err(MembershipError::NotLeader { leader })
    }
}
