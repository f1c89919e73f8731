//! Which nodes belong to the cluster, and at which addresses (R11).
//!
//! Raft is safe only if each voter is one process that remembers every vote and every entry that it has
//! acknowledged. Ordinary slips break that assumption: a disk is replaced and the node starts with an empty
//! folder, a folder is copied and runs twice, or two nodes are configured with one id. Such a node could help
//! to elect a leader that lacks a decision. Raft cannot notice any of this, so this module checks a node
//! before it takes part, and keeps checking while it runs.
//!
//! # A node without data
//!
//! A node with an empty folder is either new or has lost its data, and it cannot tell which. So it refuses
//! Raft's messages, and asks its peers ([`bootstrap`]). If none of them belongs to a cluster, they form one
//! together. If the node is configured to join, it waits until the leader confirms that its id was never
//! used. If a peer knows its id, it has lost its data, and exits; the operator replaces it with a node that
//! has a new id. [`markers`] in the data folder record how far a node has come, so that a crash in between is
//! not mistaken for a loss.
//!
//! # Adding a node
//!
//! An operator adds a node at the leader. Before the leader changes the membership, it checks that the
//! expected node answers at the given address ([`nodes`], [`peer`]). The change itself is Raft's joint
//! consensus, in [`raft`](crate::raft).
//!
//! # A node that moves
//!
//! The membership lists the address of each node. A node that starts at another address asks the leader to
//! correct it ([`own_address`]). A copy of a member's folder looks just like a member that has moved, so the
//! leader refuses while the member still runs, and the copy exits.
//!
//! Left out: a folder that is restored from a file backup, at the member's own address, looks like the member
//! after a restart. It is not always detected, so a node's folder must never be restored.

mod bootstrap;
mod error;
mod markers;
mod nodes;
mod own_address;
mod peer;

use std::io;
use std::sync::Arc;

use unanimo_core::ClusterId;
use unanimo_journal::Disk;

use crate::config::Config;
use crate::raft::NodeId;
use markers::{Marker, Markers};

pub(crate) use bootstrap::Bootstrap;
pub use error::BootstrapError;
pub(crate) use nodes::{AddError, ClusterNodes, Requester};
pub(crate) use own_address::OwnAddress;
pub(crate) use peer::PROCESS;
pub use peer::PeerError;
use peer::PeerNode;

/// Marks an empty data folder as belonging to a cluster member. If the log is missing, the node then refuses
/// to start instead of forming a new cluster.
pub(crate) fn mark_formed(folder: Arc<dyn Disk>, config: &Config) -> io::Result<()> {
    Markers::new(folder, &LocalNode::new(config, 0)).write(Marker::Formed)
}

/// This node as its peers see it.
#[derive(Clone)]
pub(crate) struct LocalNode {
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
    /// The address at which peers reach this node.
    pub(crate) address: String,
    /// A random number, which distinguishes this process from another that runs as the same node.
    pub(crate) process: u64,
}

impl LocalNode {
    pub(crate) fn new(config: &Config, process: u64) -> Self {
        Self {
            cluster: config.cluster.clone(),
            id: config.node,
            address: config.address().to_owned(),
            process,
        }
    }
}
