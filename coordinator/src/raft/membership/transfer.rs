//! Leadership transfer to another voter.
//!
//! openraft's own transfer stops heartbeats and proposals until another node leads, and calls an election if it fails. So
//! this module blocks proposals, sends openraft's transfer request itself, and resumes proposals once another
//! node leads or after a timeout. This node leads until another is elected.

use openraft::network::RPCOption;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use openraft::{LogIdOptionExt as _, RaftNetworkFactory as _, RaftNetworkV2 as _};
use tokio::time::{Instant, timeout_at};

use super::error::MembershipError;
use crate::raft::adapter::type_config::Metrics;
use crate::raft::replica::Replica;
use crate::raft::types::NodeId;

/// The largest lag, in entries, with which a node may become voter or leader. The node catches up on such a
/// lag quickly.
pub(super) const MAX_LAG: u64 = 1000;

impl Replica {
    /// Transfers leadership to another voter, and returns once the successor leads. Does nothing if this node
    /// is the successor.
    ///
    /// # Errors
    ///
    /// After any error except [`MembershipError::NotLeader`], [`MembershipError::TransferTimedOut`] and
    /// [`MembershipError::Failed`] this node still leads.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        let metrics = self.require_leader()?;
        if to == self.shared.options.node {
            return Ok(());
        }
        let membership = &metrics.membership_config;
        let Some(successor) = membership.get_node(&to.0).cloned() else {
            return Err(MembershipError::NoMember { node: to });
        };
        if !membership.voter_ids().any(|voter| voter == to.0) {
            return Err(MembershipError::NotAVoter { node: to });
        }
        if !self
            .answering(|answering| answering.contains(&to.0))
            .await?
            .contains(&to.0)
        {
            return Err(MembershipError::Unreachable { node: to });
        }
        if let Some(entries) = lag(&self.require_leader()?, to).filter(|entries| *entries > MAX_LAG) {
            return Err(MembershipError::Lagging { node: to, entries });
        }
        let deadline = Instant::now() + self.election_timeout();
        // Blocks proposals: entries appended after the transfer request would leave the successor with too
        // short a log to be elected.
        let Ok(blocked_proposals) = timeout_at(deadline, self.shared.proposal_lock.write()).await else {
            return Err(MembershipError::Unconfirmed);
        };
        let vote = self.shared.raft.with_raft_state(|state| *state.vote_ref()).await;
        let vote = vote.map_err(|fatal| MembershipError::Failed(fatal.to_string()))?;
        self.require_leader()?;
        let (_, last) = self.shared.storage.log().bounds();
        let request = TransferLeaderRequest::new(vote, to.0, last);
        let mut peer = self.shared.network.clone().new_client(to.0, &successor).await;
        let asked = peer.transfer_leader(request, RPCOption::new(self.election_timeout()));
        match timeout_at(deadline, asked).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(refused))) => {
                tracing::info!(%to, %refused, "successor refused the leadership");
                let entries = lag(&self.require_leader()?, to).unwrap_or_default();
                return Err(match refused {
                    TransferLeaderError::VoteChanged { .. } => MembershipError::VoteChanged { node: to },
                    TransferLeaderError::LogNotFlushed { .. } => {
                        MembershipError::Lagging { node: to, entries }
                    }
                });
            }
            // Still waits for the successor's election, because the request may have arrived.
            Ok(Err(error)) => tracing::info!(%to, %error, "no reply to the leadership transfer"),
            Err(_) => {}
        }
        let mut leadership = self.leadership();
        let deposed = timeout_at(deadline, leadership.wait_for(|now| !now.this_node_leads));
        drop(deposed.await);
        drop(blocked_proposals);
        let led = leadership.wait_for(|now| now.leader.as_ref().is_some_and(|leader| leader.node == to));
        let timeout = 4 * self.election_timeout();
        match tokio::time::timeout(timeout, led).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipError::Failed("shut down".to_owned())),
            Err(_) => Err(MembershipError::TransferTimedOut { node: to, timeout }),
        }
    }
}

/// Number of entries that a node lacks. `None` if it has not acknowledged any entry.
pub(super) fn lag(metrics: &Metrics, node: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node.0)?.as_ref()?;
    let last = metrics.last_log_index.map_or(0, |last| last + 1);
    Some(last.saturating_sub(Some(*matched).next_index()))
}
