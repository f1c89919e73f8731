//! The addresses of other nodes: the address in the membership is tried before the configured address.
//!
//! If all nodes restart at new addresses, the replicated membership is stale everywhere, and nodes find each
//! other only through their configurations. A wrong address does no harm: messages name their receiver, and
//! other nodes refuse them. If a member has moved and a stale copy runs at its old address, the copy refuses
//! messages, too: see [`stale_copy`](super::stale_copy).

use std::collections::BTreeMap;
use std::sync::OnceLock;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::stale_copy::Listing;
use crate::raft::adapter::type_config::TypeConfig;
use crate::raft::types::NodeId;

type MetricsReceiver = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

pub(in crate::raft) struct Addresses {
    configured: BTreeMap<NodeId, String>,
    metrics: OnceLock<MetricsReceiver>,
    /// For each node id, the address of the most recent failed call.
    failed: Mutex<BTreeMap<u64, String>>,
    /// Why this node is a stale copy, once the leader or other nodes have shown that it is one.
    stale_copy: watch::Sender<Option<String>>,
}

impl Addresses {
    pub(in crate::raft) fn new(configured: BTreeMap<NodeId, String>) -> Self {
        Self {
            configured,
            metrics: OnceLock::new(),
            failed: Mutex::default(),
            stale_copy: watch::Sender::new(None),
        }
    }

    /// Sets the metrics whose membership supplies the listed addresses. Only the first call has an effect.
    pub(in crate::raft) fn follow(&self, metrics: MetricsReceiver) {
        let _ = self.metrics.set(metrics);
    }

    pub(in crate::raft) fn listing(&self, node: u64) -> Option<Listing> {
        let metrics = self.metrics.get()?.borrow_watched();
        Listing::of(node, &metrics.membership_config)
    }

    /// A node's address in the membership, then its configured address. `default` replaces the former if no
    /// known membership lists the node.
    pub(in crate::raft) fn all(&self, node: u64, default: &str) -> Vec<String> {
        let listed = self.listing(node).map(|listing| listing.address);
        let mut all = vec![listed.unwrap_or_else(|| default.to_owned())];
        all.extend(self.configured.get(&NodeId(node)).cloned());
        all.dedup();
        all
    }

    /// The address to try next.
    pub(in crate::raft) fn next(&self, node: u64, default: &str) -> String {
        let mut all = self.all(node, default);
        let failed = self.failed.lock();
        let untried = all.iter().position(|address| failed.get(&node) != Some(address));
        all.swap_remove(untried.unwrap_or_default())
    }

    /// Makes [`next`](Self::next) try another address, if there is one.
    pub(super) fn note_failure(&self, node: u64, address: &str) {
        let mut failed = self.failed.lock();
        if failed.get(&node).is_none_or(|known| known != address) {
            failed.insert(node, address.to_owned());
        }
    }

    pub(in crate::raft) fn set_stale_copy(&self, reason: String) {
        self.stale_copy.send_replace(Some(reason));
    }

    pub(in crate::raft) async fn until_stale_copy(&self) -> String {
        let mut stale_copy = self.stale_copy.subscribe();
        // Cannot fail: `self` has the sender.
        drop(stale_copy.wait_for(Option::is_some).await);
        stale_copy.borrow().clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listed_and_the_configured_address_are_tried_in_turn() {
        let configured = [(NodeId(1), "new:1".to_owned()), (NodeId(2), "two:1".to_owned())];
        let addresses = Addresses::new(configured.into());
        assert_eq!(addresses.next(1, "old:1"), "old:1");
        for (failed, next) in [("old:1", "new:1"), ("new:1", "old:1"), ("old:1", "new:1")] {
            addresses.note_failure(1, failed);
            assert_eq!(addresses.next(1, "old:1"), next);
        }
        // Nodes with a single address.
        for (node, given) in [(2, "two:1"), (3, "three:1")] {
            addresses.note_failure(node, given);
            assert_eq!(addresses.next(node, given), given);
        }
    }
}
