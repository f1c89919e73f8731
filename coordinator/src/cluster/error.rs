//! Errors of a node that forms or joins a cluster. The node exits after any of them.

use std::io;

use thiserror::Error;
use unanimo_transport::BadAddress;

use super::PeerError;
use crate::raft::NodeId;

/// Why a node cannot be part of its cluster.
#[derive(Debug, Error)]
pub enum BootstrapError {
    /// The cluster knows this node, but the node has no data.
    #[error(
        "this node's data folder is empty, but the cluster already knows node {node}, as {peer} reports: its disk was \
         lost or another folder is mounted. A node that lost its Raft log and vote must not rejoin under its id. Mount \
         its own folder, or replace the node: add this one under a new id (`unanimo add-node`), and remove node {node} \
         (`unanimo remove-node`)"
    )]
    DataLost {
        /// This node.
        node: NodeId,
        /// The peer that knows it.
        peer: String,
    },
    /// The data folder marks this node as part of a cluster, but its log is missing.
    #[error(
        "the data folder marks node {node} as part of a cluster, but its log is empty. If `unanimo restore` or `recover` was interrupted \
         here, empty the folder and repeat the command. Otherwise files were deleted or replaced: mount the node's own folder if it is \
         elsewhere, and never one from a backup; or replace the node: add an empty one under a new id (`unanimo add-node`), and remove \
         node {node} (`unanimo remove-node`)"
    )]
    LogMissing {
        /// This node.
        node: NodeId,
    },
    /// Most peers report a cluster or a node id that differs from this node's configuration.
    #[error(
        "the configuration of node {node} contradicts most of its peers: {}. Correct `cluster`, `node` or `peers` in it",
        problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    )]
    WrongConfiguration {
        /// This node.
        node: NodeId,
        /// The peers' reports.
        problems: Vec<PeerError>,
    },
    /// This node runs at the address that is configured for another node.
    #[error(
        "according to the configuration this is node {node}, but it runs at {address}, the address of node {other}. Correct \
         `node`, `listen` or `peers` in it"
    )]
    WrongAddress {
        /// This node.
        node: NodeId,
        /// Where this node runs.
        address: String,
        /// The node that is configured at this address.
        other: NodeId,
    },
    /// The leader has found that this node runs from a copy of a member's data folder.
    #[error("exiting, because the cluster rejects this node: {reason}")]
    Copy {
        /// The leader's reason.
        reason: String,
    },
    /// An address in the configuration is malformed.
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    /// A marker cannot be written or read.
    #[error("cannot use the data folder: {0}")]
    Disk(#[from] io::Error),
    /// The cluster could not be formed.
    #[error("the cluster could not be formed: {0}")]
    Raft(String),
}
