//! Fatal errors of a node, at its start and later.

use thiserror::Error;
use unanimo_core::AddressError;
use unanimo_program::ExportError;
use unanimo_table::TableError;
use unanimo_transport::CredentialsError;

use crate::cluster::BootstrapError;
use crate::config::{NodeCertificateError, other_certificate, unusable_certificate};
use crate::raft::StartError;

/// Why a node could not start or had to stop.
#[derive(Debug, Error)]
pub enum RunError {
    /// The listening address cannot be bound.
    #[error("cannot listen on {address} (configuration key listen): {source}")]
    Listen {
        /// The value of the configuration key `listen`.
        address: String,
        /// Why listening failed.
        source: std::io::Error,
    },
    /// This node's address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The metrics cannot be served.
    #[error(transparent)]
    Metrics(#[from] ExportError),
    /// The data folder cannot be used.
    #[error("cannot use the data folder {folder} (configuration key data): {source}")]
    Folder {
        /// The value of the configuration key `data`, or a subfolder of it.
        folder: String,
        /// The I/O error behind the failure.
        source: std::io::Error,
    },
    /// The certificates cannot be used.
    #[error("{}", unusable_certificate(.0))]
    Certificates(#[from] CredentialsError),
    /// The certificate belongs to another node or cluster.
    #[error("{}", other_certificate(.found, .expected))]
    OtherCertificate {
        /// The role in the certificate.
        found: String,
        /// The role that the configuration gives the node.
        expected: String,
    },
    /// The decision table cannot be opened.
    #[error("cannot open the decision table: {0}")]
    Table(#[from] TableError),
    /// Raft's log or snapshots cannot be used.
    #[error(transparent)]
    Raft(#[from] StartError),
    /// The node cannot be part of its cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A write or a forced write failed. It is not retried: the process stops, and recovers from what is on
    /// disk (R10).
    #[error(
        "the storage of this node failed, so it stops: {0}. Check the disk and its free space, then start the node \
         again: it recovers from its disk"
    )]
    StorageFailed(String),
    /// A task that the node needs has panicked. The process stops, and recovers from what is on disk.
    #[error(
        "this node stops, because {0}. Start it again: it recovers from its disk. This is a bug: \
         please report it with the preceding log lines"
    )]
    Panicked(String),
    /// The gRPC server stopped with a transport error.
    #[error("the server stopped: {0}")]
    Server(#[from] tonic::transport::Error),
}

impl From<NodeCertificateError> for RunError {
    fn from(error: NodeCertificateError) -> Self {
        match error {
            NodeCertificateError::Unusable(error) => error.into(),
            NodeCertificateError::Other { found, expected } => Self::OtherCertificate { found, expected },
        }
    }
}
