//! Coordinator nodes as tasks of a test.

use std::path::Path;

use tempfile::TempDir;
use tokio::task::JoinHandle;
use toml::Table;
use unanimo_coordinator::{Config, RunError};

use crate::{NodeConfig, PortBlock, Processes};

/// Real coordinator nodes inside the test's process, with a temporary folder and ports of their own. The
/// nodes run until their runtime ends. All methods panic on errors.
#[derive(Debug)]
pub struct InProcessCluster {
    name: String,
    nodes: u16,
    settings: Table,
    folder: TempDir,
    ports: PortBlock,
}

impl InProcessCluster {
    /// Starts the nodes on the current runtime, and does not wait for a leader. `settings` is TOML that is
    /// added to each node's configuration, such as `limits.voting_timeout_ms = 60000`.
    pub fn start(name: &str, nodes: u16, settings: &str) -> Self {
        let cluster = Self::new(name, nodes, settings);
        for node in 1..=nodes {
            cluster.spawn(node);
        }
        cluster
    }

    /// Like [`start`](Self::start), but starts no node.
    pub fn new(name: &str, nodes: u16, settings: &str) -> Self {
        Self {
            name: name.to_owned(),
            nodes,
            settings: settings.parse().expect("the settings are TOML"),
            folder: TempDir::new().expect("a temporary folder"),
            ports: PortBlock::claim().expect("free ports"),
        }
    }

    /// Starts a node on the current runtime. The ids begin with 1.
    pub fn spawn(&self, node: u16) -> JoinHandle<Result<(), RunError>> {
        tokio::spawn(unanimo_coordinator::run(
            self.config(node),
            std::future::pending(),
        ))
    }

    /// The configuration of a node, for a test that changes it or runs the node itself.
    pub fn config(&self, node: u16) -> Config {
        let name = format!("coordinator-{node}");
        let files = Processes::<&str>::new(self.folder());
        let config = NodeConfig {
            cluster: &self.name,
            node: node.into(),
            listen: &self.ports.address(node - 1),
            data: &files.data(&name),
            peers: (1..).zip(self.addresses()).collect(),
            settings: self.settings.clone(),
        };
        let file = files.write_config(&name, config).expect("the folder is writable");
        Config::load(&file).expect("the settings are valid")
    }

    /// The address of node 1.
    pub fn address(&self) -> String {
        self.ports.address(0)
    }

    /// The addresses of all nodes, in order of their ids.
    pub fn addresses(&self) -> Vec<String> {
        (0..self.nodes).map(|index| self.ports.address(index)).collect()
    }

    /// A reserved address that no node uses, by its index from 0, for a participant.
    pub fn spare_address(&self, index: u16) -> String {
        self.ports.address(self.nodes + index)
    }

    /// The temporary folder, where participants may keep their data, too.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }
}
