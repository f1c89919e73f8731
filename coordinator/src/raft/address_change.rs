//! Detects that this node's address differs from the one in the membership, and finds the addresses of the
//! other voters.

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::time::{Instant, timeout_at};

use super::adapter::type_config::TypeConfig;
use super::network::stale_copy::replaces;
use super::replica::Replica;
use super::types::NodeId;

/// The membership lists this node at an address other than its configured one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressMismatch {
    pub(crate) listed: String,
    pub(crate) this_node_leads: bool,
    /// Addresses of the other voters, the leader's first. All are listed, because a new leader calls this
    /// node at its old address, so this node may not know the leader.
    pub(crate) others: Vec<String>,
}

impl Replica {
    /// Waits until the membership lists this node at another address. Returns once a leader is known, or
    /// after an election timeout without one.
    pub(crate) async fn until_address_mismatch(&self) -> AddressMismatch {
        let mut metrics = self.shared.raft.server_metrics();
        let deadline = Instant::now() + self.election_timeout();
        loop {
            // Cloned: `address_change` borrows the metrics too, and a second borrow may deadlock.
            let now = metrics.borrow_watched().clone();
            let changed = match self.address_change(&now) {
                Some(change) if now.current_leader.is_some() => return change,
                Some(change) => match timeout_at(deadline, metrics.changed()).await {
                    Ok(changed) => changed,
                    Err(_) => return change,
                },
                None => metrics.changed().await,
            };
            if changed.is_err() {
                // The replica has stopped.
                return std::future::pending().await;
            }
        }
    }

    /// Makes this node stop, because it runs on a copy of a member's data folder.
    pub(crate) fn stop_as_stale_copy(&self, reason: String) {
        self.shared.network.addresses().set_stale_copy(reason);
    }

    /// Waits until this node has to stop because it runs on a copy of a member's data folder. Returns the
    /// reason.
    pub(crate) async fn until_stale_copy(&self) -> String {
        self.shared.network.addresses().until_stale_copy().await
    }

    fn address_change(&self, metrics: &RaftServerMetrics<TypeConfig>) -> Option<AddressMismatch> {
        let (membership, options) = (&metrics.membership_config, &self.shared.options);
        let listed = &membership.get_node(&options.node.0)?.addr;
        if !replaces(&options.address, listed) {
            return None;
        }
        let leader = metrics.current_leader;
        let mut others = self.other_voters();
        others.sort_by_key(|(voter, _)| Some(voter.0) != leader);
        Some(AddressMismatch {
            listed: listed.clone(),
            this_node_leads: leader == Some(options.node.0),
            others: others.into_iter().flat_map(|(_, addresses)| addresses).collect(),
        })
    }

    /// The other voters, each with the addresses to try.
    pub(crate) fn other_voters(&self) -> Vec<(NodeId, Vec<String>)> {
        let metrics = self.shared.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let others = membership
            .voter_ids()
            .filter(|voter| *voter != self.shared.options.node.0);
        let addresses = |voter: u64| {
            let given = &membership.get_node(&voter)?.addr;
            Some((NodeId(voter), self.shared.network.addresses().all(voter, given)))
        };
        others.filter_map(addresses).collect()
    }
}
