//! Cluster membership (R11).
//!
//! A node without data forms a cluster with its peers or joins one; a node that has lost its data is refused.
//! When a member moves, the membership is updated with its new address. A process that runs from a copy of a
//! member's data folder exits.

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
