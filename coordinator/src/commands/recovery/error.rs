//! Errors of `unanimo backup`, `restore` and `recover`.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use unanimo_core::{ClusterId, Timestamp};
use unanimo_table::TableError;

use crate::config::ConfigError;
use crate::raft::{NodeId, StartError};

/// Why writing or reading a backup, or creating a cluster from one, failed.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The file is damaged, or is not a backup.
    #[error("{file} is not a usable backup: {source}; unpack it if it is compressed, or use another one", file = file.display())]
    Unusable {
        /// Path of the backup.
        file: PathBuf,
        /// The defect in its contents.
        source: io::Error,
    },
    /// The file cannot be read. The backup may be intact.
    #[error("cannot read {file}: {source}", file = file.display())]
    Unreadable {
        /// Path of the backup.
        file: PathBuf,
        /// The I/O error behind the failure.
        source: io::Error,
    },
    /// The backup would overwrite a file.
    #[error("{file} exists, and is unchanged: choose another name, or a folder", file = file.display())]
    Exists {
        /// The path that is taken.
        file: PathBuf,
    },
    /// A file or folder cannot be written.
    #[error("cannot write {path}: {source}", path = path.display())]
    Unwritable {
        /// The file or folder.
        path: PathBuf,
        /// The I/O error behind the failure.
        source: io::Error,
    },
    /// The stream failed or timed out, or a signal ended the command.
    #[error("the backup is not complete, and was discarded: {0}; repeat the command")]
    Interrupted(String),
    /// A configuration file cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The backup belongs to another cluster.
    #[error(
        "the data belongs to cluster {found}, but the configuration is for cluster {expected}: correct the configuration key `cluster`"
    )]
    OtherCluster {
        /// The cluster of the backup.
        found: ClusterId,
        /// The cluster that the configuration names.
        expected: ClusterId,
    },
    /// The lost cluster had no identity, so participants could not distinguish it from a restored one.
    #[error(
        "the cluster was at level 0 and had no identity, so its participants could not distinguish it from a restored one. End the \
         branches in doubt in the services' data: commit if a member has, or if the initiator knows of a commit. Then form a cluster with \
         a new name, and give its participants new names and empty folders"
    )]
    NoIdentity,
    /// The new node's id was used in the lost cluster.
    #[error(
        "the lost cluster had a node {node}, and ids are never used again: use {free} or a higher one in the configuration, with a \
         certificate of its own"
    )]
    UsedId {
        /// The node id that the configuration names.
        node: NodeId,
        /// This id and all higher ones are free.
        free: u64,
    },
    /// The configuration lists other nodes. This is refused, because each restored node would become a
    /// separate cluster.
    #[error(
        "the configuration lists other peers, but node {node} would form a cluster alone: list only this node in `peers`. Run the command \
         on one node only, and add the others with `unanimo add-node`. Nothing was written"
    )]
    OtherPeers {
        /// The node id that the configuration names.
        node: NodeId,
    },
    /// The clock of this machine is behind the cluster time in the backup.
    #[error(
        "the clock of this machine shows {}, and the data is from {}: correct the clock, because the new cluster uses it to determine \
         which transactions the lost one may have decided",
        now.date(), time.date()
    )]
    SlowClock {
        /// The clock of this machine.
        now: Timestamp,
        /// Cluster time in the backup.
        time: Timestamp,
    },
    /// The data folder of the new node is not empty.
    #[error("the data folder {folder} is not empty, and is unchanged: name an empty one in the configuration", folder = folder.display())]
    NotEmpty {
        /// The new node's data folder.
        folder: PathBuf,
    },
    /// The surviving node and the new node have the same data folder.
    #[error(
        "both nodes have the data folder {folder}, and the new one needs its own: move the data of the remaining node, and name its folder \
         in the file given to --from (key `data`)",
        folder = folder.display()
    )]
    SameFolder {
        /// The folder that both configurations name.
        folder: PathBuf,
    },
    /// The folder holds no node's data.
    #[error("the data folder {folder} contains no Raft log: correct the key `data` in its configuration", folder = folder.display())]
    NoData {
        /// The value of the configuration key `data`.
        folder: PathBuf,
    },
    /// The data folder of a node cannot be read, or the new node's folder cannot be written.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The temporary table cannot be used.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The certificate of the surviving node cannot be used.
    #[error("cannot probe the other nodes: {0}")]
    Certificate(String),
    /// Other nodes of the supposedly lost cluster are still running.
    #[error(
        "the cluster is not lost, because these nodes answer, and may have later decisions: {}. Restart the other nodes. Only if a \
         majority is permanently lost, stop all running nodes and any other service that answers at a node's address. Nothing was written",
        running.join(", ")
    )]
    NotLost {
        /// The nodes that answer.
        running: Vec<String>,
    },
    /// The operator has not passed `--accept-loss`. Holds the report of what may be lost.
    #[error("{0}\nNothing was written. To continue, repeat the command with --accept-loss")]
    NotAccepted(String),
}
