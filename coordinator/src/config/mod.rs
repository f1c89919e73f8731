//! The configuration of one coordinator node, from a file and the environment.
//!
//! Reading continues after a problem, so that an operator sees all of them: `file` skips values of the wrong
//! type, `environment` replaces values, and `draft` checks the result.

mod draft;
mod environment;
mod file;
mod findings;
mod live_limits;
mod node_certificate;
mod sections;
mod settings;
mod sources;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use thiserror::Error;
use unanimo_core::{Address, ClusterId};
use unanimo_program::LogFormat;
use unanimo_transport::certificate::RoleTable;

use crate::raft::NodeId;
pub(crate) use draft::{Draft, settings_without_file};
pub(crate) use live_limits::LiveLimits;
pub(crate) use node_certificate::{
    NodeCertificateError, connections, credentials_of_node, other_certificate, unusable_certificate,
};
pub use sections::limits::LimitsConfig;
pub use sections::raft::RaftConfig;
pub use sections::retention::RetentionConfig;
pub(crate) use sections::retention::check_window;
pub use sections::tls::TlsConfig;
pub(crate) use settings::describe_settings;

/// The names of the log, the snapshots and the table in a node's data folder.
pub(crate) mod data_folder {
    pub(crate) const LOG: &str = "log";
    pub(crate) const SNAPSHOTS: &str = "snapshots";
    pub(crate) const TABLE: &str = "table";
    /// The table creates this file beside its folder.
    const TABLE_LOCK: &str = "table.lock";

    /// The entries that a node has to be able to write to.
    pub(crate) const WRITABLE_ENTRIES: [&str; 4] = [TABLE_LOCK, TABLE, LOG, SNAPSHOTS];
}

/// The configuration of one coordinator node: a TOML file, and environment variables for some of its keys.
/// See `coordinator/config/node1.toml` for a sample with every key explained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster's name; the same on every node and for every participant.
    pub cluster: ClusterId,
    /// This node's id, never used by another node before.
    pub node: NodeId,
    /// Where this node listens, as `address:port`.
    pub listen: String,
    /// The address at which this node serves its metrics to Prometheus, without authentication. None turns
    /// them off.
    pub metrics_address: Option<SocketAddr>,
    /// How connections are protected.
    pub tls: TlsConfig,
    /// Whether plain text, as far as `tls` accepts it, may leave this machine.
    pub allow_plain_text: bool,
    /// The format of the log.
    pub log_format: LogFormat,
    /// The folder with all data of this node.
    pub data: PathBuf,
    /// The nodes that form the cluster, including this node, each with its advertised address.
    pub peers: BTreeMap<NodeId, String>,
    /// Whether this node waits to be added to an existing cluster with `unanimo add-node`, instead of forming
    /// a new one.
    pub join: bool,
    /// Raft's timing and log.
    pub raft: RaftConfig,
    /// Bounds on the load of this node (R14).
    pub limits: LimitsConfig,
    /// How long decisions are remembered (R7).
    pub retention: RetentionConfig,
    /// The roles of certificates.
    pub roles: RoleTable,
}

/// An invalid configuration. The message names each setting, where it comes from, and the allowed values.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {file}: {source}", file = file.display())]
    Unreadable {
        /// The path that was tried.
        file: PathBuf,
        /// The I/O error behind the failure.
        source: std::io::Error,
    },
    /// Some settings are invalid.
    #[error("the configuration {origin} is not valid:\n  {}", problems.join("\n  "))]
    Invalid {
        /// The file, or the environment.
        origin: String,
        /// All problems: the place, the cause and the remedy of each.
        problems: Vec<String>,
    },
}

impl Config {
    /// Reads and checks a configuration file, and the environment variables that replace some of its values.
    /// A relative `data` folder is relative to the working directory.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Draft::load(file)?.finish(file)
    }

    /// Reads the cluster's name and its nodes. The file may omit per-node keys.
    pub(crate) fn load_members(file: &Path) -> Result<(ClusterId, BTreeMap<NodeId, String>), ConfigError> {
        Draft::load(file)?.into_members(file)
    }

    /// Reads the roles of certificates. The file may omit `peers` and per-node keys.
    pub fn load_roles(file: &Path) -> Result<RoleTable, ConfigError> {
        Draft::load(file)?.into_roles(file)
    }

    /// Checks the text of a configuration file, without the environment. `file` appears in errors only.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigError> {
        Draft::new(text, &|_| None).finish(file)
    }

    /// Whether programs on other machines may call this node in plain text.
    pub(crate) fn accepts_plain_text(&self) -> bool {
        let is_local = self
            .listen
            .parse()
            .is_ok_and(|listen: Address| listen.is_loopback());
        !is_local && self.tls.accepts_plain_text()
    }

    /// The data folder as an absolute path, for messages: a relative one depends on where the process was
    /// started.
    pub(crate) fn absolute_data(&self) -> PathBuf {
        std::path::absolute(&self.data).unwrap_or_else(|_| self.data.clone())
    }

    /// The address at which the other nodes reach this one.
    pub fn address(&self) -> &str {
        &self.peers[&self.node]
    }
}

#[cfg(test)]
mod tests;
