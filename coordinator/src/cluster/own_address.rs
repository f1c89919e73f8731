//! Reconciles this node's address in the membership with its configuration.
//!
//! A node that has moved is listed at its old address, even in its own log. It asks the leader to correct the
//! address, and the leader checks that the node runs there. Until then, nodes reach each other at their
//! configured addresses, so all nodes can move at the same time.
//!
//! A process that runs from a copy of a member's data folder must exit. If it asks the leader for a new
//! address, the leader refuses. If the member has moved and the copy runs at the old address, no leader
//! contacts the copy, so it polls the other nodes and finds that they list the member elsewhere.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use unanimo_core::participant::Backoff;
use unanimo_proto::v1::{AddNodeRequest, GetStatusReply, admin_client::AdminClient};
use unanimo_proto::{ErrorReason, describe, reason_of};

use super::nodes::{AddError, ClusterNodes, Requester};
use super::{LocalNode, PeerNode};
use crate::raft::{AddressMismatch, NodeId};

/// Timeout of the `AddNode` call, during which the leader checks the node and changes the membership.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Initial backoff between `AddNode` calls.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How often a node without a leader asks the other nodes at which address they list it.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Why the leader does not list this node at its address.
struct Refusal {
    /// This node runs from a copy of a member's data folder.
    is_copy: bool,
    reason: String,
}

impl Refusal {
    fn temporary(reason: String) -> Self {
        Self {
            is_copy: false,
            reason,
        }
    }
}

/// Keeps the listed address of this node correct.
pub(crate) struct OwnAddress {
    nodes: ClusterNodes,
}

impl OwnAddress {
    pub(crate) fn new(nodes: ClusterNodes) -> Self {
        Self { nodes }
    }

    fn local(&self) -> &LocalNode {
        &self.nodes.local
    }

    /// Runs as long as the node does, or until the node is found to be a copy.
    pub(crate) async fn reconcile(self) {
        // Cancel safe: each branch returns only if this process must exit.
        let reason = tokio::select! {
            reason = self.keep_listed() => reason,
            reason = self.wait_for_original() => reason,
        };
        self.nodes.replica.stop_as_stale_copy(reason);
    }

    /// Asks the leader to correct the address whenever it is wrong. Returns with the reason if this node is a
    /// copy.
    async fn keep_listed(&self) -> String {
        let address = &self.local().address;
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let mismatch = self.nodes.replica.until_address_mismatch().await;
            let delay = backoff.next_delay();
            match self.correct(&mismatch).await {
                Ok(()) => tracing::info!(
                    listed = mismatch.listed,
                    address,
                    "updated this node's address in the membership"
                ),
                Err(Refusal {
                    is_copy: true,
                    reason,
                }) => return reason,
                Err(Refusal { reason, .. }) => {
                    tracing::warn!(listed = mismatch.listed, address, error = reason, retry_in = ?delay, "cannot update this node's address in the membership; retrying");
                }
            }
            // Backs off after a success, too, because the mismatch lasts until this node's log has the
            // change.
            sleep(delay).await;
        }
    }

    /// Waits until the other nodes show that this process runs from the old folder of a member that has
    /// moved. Returns the reason why this process must exit.
    async fn wait_for_original(&self) -> String {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.nodes.replica.has_live_leader() {
                continue;
            }
            if let Some(listed) = self.find_original().await {
                let LocalNode { id, address, .. } = self.local().clone();
                return AddError::DuplicateNode {
                    node: id,
                    listed,
                    address,
                }
                .to_string();
            }
        }
    }

    /// Finds the original of this copy: another process with this node's id. That process and a majority of
    /// the voters must list this id at the address where that process runs. Returns the address.
    async fn find_original(&self) -> Option<String> {
        let replica = &self.nodes.replica;
        let others = replica.other_voters();
        let polled = others
            .iter()
            .map(|(node, addresses)| self.listed_by(*node, addresses));
        let listings: Vec<String> = join_all(polled).await.into_iter().flatten().collect();
        // Adds one vote for the original, whose agreement is checked below.
        let is_majority = |listed: &&String| {
            let agreeing = listings.iter().filter(|other| other == listed).count() + 1;
            agreeing * 2 > others.len() + 1
        };
        let listed = listings.iter().find(is_majority)?;
        let original = PeerNode::new(self.local().id, listed.as_str(), &*self.nodes.connector).ok()?;
        let answer = self.nodes.status(&original).await.ok()?;
        let agrees = self.listed_in(&answer.status).as_ref() == Some(listed);
        // A copy lacks the entries that the member acknowledged after the copy was made, so the process with
        // the shorter log is not the original.
        let is_ahead = Some(answer.status.last_log_index) >= replica.status().last_log;
        let is_original = agrees && is_ahead && answer.process != self.local().process;
        (is_original && !replica.has_live_leader()).then(|| listed.clone())
    }

    /// The address at which another node lists this one.
    async fn listed_by(&self, node: NodeId, addresses: &[String]) -> Option<String> {
        for address in addresses {
            let Ok(peer) = PeerNode::new(node, address.as_str(), &*self.nodes.connector) else {
                continue;
            };
            if let Ok(answer) = self.nodes.status(&peer).await {
                return self.listed_in(&answer.status);
            }
        }
        None
    }

    fn listed_in(&self, status: &GetStatusReply) -> Option<String> {
        let this_node = self.local().id.0;
        let listed = status.nodes.iter().find(|known| known.node == this_node);
        listed.map(|listed| listed.address.clone())
    }

    async fn correct(&self, mismatch: &AddressMismatch) -> Result<(), Refusal> {
        if mismatch.this_node_leads {
            let LocalNode { id, address, .. } = self.local().clone();
            let corrected = self.nodes.add(id, address, Requester::Node).await;
            return corrected.map(drop).map_err(|error| Refusal {
                is_copy: error.is_copy(),
                reason: error.to_string(),
            });
        }
        let mut refusals = Vec::new();
        for member in &mismatch.others {
            match self.correct_at(member).await {
                Err(refusal) if !refusal.is_copy => refusals.push(format!("{member}: {}", refusal.reason)),
                answer => return answer,
            }
        }
        Err(Refusal::temporary(refusals.join("; ")))
    }

    async fn correct_at(&self, member: &str) -> Result<(), Refusal> {
        let channel = self.nodes.connector.channel(member);
        let channel = channel.map_err(|error| Refusal::temporary(error.to_string()))?;
        let request = AddNodeRequest {
            cluster: self.local().cluster.to_string(),
            node: self.local().id.0,
            address: self.local().address.clone(),
        };
        match timeout(CALL_TIMEOUT, AdminClient::new(channel).add_node(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refused)) => Err(Refusal {
                is_copy: reason_of(&refused) == Some(ErrorReason::Outdated),
                reason: describe(&refused),
            }),
            Err(_) => Err(Refusal::temporary(format!(
                "AddNode timed out after {CALL_TIMEOUT:?}"
            ))),
        }
    }
}
