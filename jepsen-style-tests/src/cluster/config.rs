//! The configuration of all processes: files for nodes, and arguments for participants.

use std::path::{Path, PathBuf};
use std::time::Duration;

use toml::Table;
use unanimo_harness::NodeConfig;

use super::{Addresses, CLUSTER, Member, Product, Sdk};

/// Differences from the default configuration.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The retention of transactions, in whole seconds.
    pub retention: Option<Duration>,
    /// The database product of p1, p2 and so on. The remaining participants keep their cells in their data
    /// folders.
    pub databases: Vec<Product>,
    /// Whether each participant with a database runs as two processes, without a data folder.
    pub without_folders: bool,
    /// Makes each participant two agents with a service. Each then needs a database.
    pub sdk: Option<Sdk>,
    /// Whether all connections are in plain text, not with TLS.
    pub plain_text: bool,
    /// The size of the participants' journal segments. None for the default.
    pub segment_mib: Option<u16>,
}

const RETENTION: Duration = Duration::from_secs(24 * 3600);

impl Settings {
    pub(super) fn retention(&self) -> Duration {
        self.retention.unwrap_or(RETENTION)
    }
}

/// The settings of the nodes in every run.
///
/// Snapshots are frequent and few log entries are kept, so that every run has snapshots for faults to damage,
/// and a node that was down has to catch up from a snapshot.
pub(crate) fn node_settings(retention: Duration) -> Table {
    let window_seconds = retention.as_secs() as i64;
    toml::toml! {
        [raft]
        snapshot_every_entries = 400
        keep_entries = 200
        [retention]
        window_seconds = window_seconds
    }
}

/// The configuration of a node that forms a new cluster or joins one.
pub(super) fn coordinator_config<'a>(
    node: u64,
    join: bool,
    listen: &'a str,
    data: &'a Path,
    addresses: &Addresses,
    (settings, certificate): (&Settings, Table),
) -> NodeConfig<'a> {
    let nodes = addresses.nodes();
    let mut keys = node_settings(settings.retention());
    keys.insert("join".to_owned(), join.into());
    keys.insert("allow_plain_text".to_owned(), settings.plain_text.into());
    keys.extend(certificate);
    NodeConfig {
        cluster: CLUSTER,
        node,
        listen,
        data,
        peers: nodes.map(|(node, address)| (node, address.to_owned())).collect(),
        settings: keys,
    }
}

/// The command-line arguments of a participant process. `address` is the advertised address, which may differ
/// from `listen`.
pub(super) fn participant_arguments(
    member: Member,
    (listen, address): (&str, &str),
    data: &Path,
    reply_log: &Path,
    addresses: &Addresses,
    (certificate, database): (Option<PathBuf>, Option<String>),
) -> Vec<String> {
    let (name, coordinators) = (member.to_string(), addresses.coordinators());
    let mut arguments =
        unanimo_harness::participant_arguments("participant", &name, listen, &coordinators, data);
    let reply_log = reply_log.display().to_string();
    arguments.extend(["--address", address, "--said", &reply_log].map(str::to_owned));
    if let Some(folder) = certificate {
        arguments.extend(["--certificates".to_owned(), folder.display().to_string()]);
    }
    if let Some(url) = database {
        arguments.extend(["--database".to_owned(), url]);
    }
    arguments
}
