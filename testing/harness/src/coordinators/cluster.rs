//! Coordinator nodes as processes, and a program's own services beside them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use toml::Table;
use unanimo_proto::v1::GetStatusReply;
use unanimo_transport::{BadAddress, Credentials, CredentialsError, PlainText, TcpConnector, TlsConnector};

use crate::{
    Certificates, CertificatesError, NodeConfig, PortBlock, ProcessError, Processes, Program, StatusClient,
};

/// What all nodes of a [`Cluster`] have in common at first.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The name of the cluster.
    pub name: String,
    /// The number of nodes. Their ids begin with 1.
    pub nodes: u64,
    /// The program of the nodes and of the services.
    pub executable: PathBuf,
    /// The arguments that make the program a node. `--config FILE` follows them.
    pub subcommand: Vec<String>,
    /// Whether the cluster gets a certificate authority, and each node a certificate.
    pub tls: bool,
    /// Additional keys and sections of each node's configuration.
    pub settings: Table,
}

impl ClusterOptions {
    /// Three nodes in plain text with default settings, each run as `executable coordinator --config FILE`.
    pub fn new(name: &str, executable: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            nodes: 3,
            executable: executable.into(),
            subcommand: vec!["coordinator".to_owned()],
            tls: false,
            settings: Table::new(),
        }
    }
}

/// How one node is started. A change takes effect at the next [`Cluster::start_node`].
#[derive(Clone, Debug)]
pub struct NodeSetup {
    /// The node's program, such as another version.
    pub executable: PathBuf,
    /// The arguments before `--config FILE`.
    pub subcommand: Vec<String>,
    /// The arguments after `--config FILE`.
    pub arguments: Vec<String>,
    /// Additional keys and sections of the configuration. With TLS they include `certificates`.
    pub settings: Table,
    /// Where the node listens, as `host:port`.
    pub address: String,
    /// The ids and addresses in the configuration. `None` stands for all nodes that the cluster has at the
    /// start.
    pub peers: Option<Vec<(u64, String)>>,
}

/// A cluster cannot be set up or asked, or a wait for it failed.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// A process cannot be started or has exited, or a wait timed out.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A certificate cannot be made.
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    /// The operator's certificate cannot be read.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The address of a node is invalid.
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
}

/// Coordinator nodes and services, each a process with a log and a data folder of its own. Dropping the
/// cluster kills them and waits for their exit.
///
/// The caller names the processes with its own type `R`, usually an enum with a variant `Coordinator(u64)`.
/// The cluster dereferences to its [`Processes`], which kills, pauses and restarts any of them by that role.
///
/// Methods that take the id of a node panic if the cluster has no such node.
#[derive(Debug)]
pub struct Cluster<R> {
    // Dropped first, so that the ports stay reserved until the processes have ended.
    processes: Processes<R>,
    options: ClusterOptions,
    role_of: fn(u64) -> R,
    nodes: BTreeMap<u64, NodeSetup>,
    certificates: Option<Certificates>,
    ports: Vec<PortBlock>,
    /// The number of ports that are taken from the last block.
    taken: u16,
}

impl<R: Copy + Ord + Display> Cluster<R> {
    /// Starts the nodes with their data in `folder`, which has to exist, and does not wait for a leader.
    /// `role_of` gives the role of a node by its id.
    pub fn launch(
        folder: &Path,
        options: ClusterOptions,
        role_of: fn(u64) -> R,
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self::new(folder, options, role_of)?;
        cluster.start_nodes()?;
        Ok(cluster)
    }

    /// Like [`launch`](Self::launch), but starts nothing, so that the caller can change single nodes first.
    pub fn new(folder: &Path, options: ClusterOptions, role_of: fn(u64) -> R) -> Result<Self, ClusterError> {
        let make = || Certificates::make(folder.join("certificates"), &options.name, options.nodes);
        let mut cluster = Self {
            processes: Processes::new(folder),
            certificates: options.tls.then(make).transpose()?,
            options,
            role_of,
            nodes: BTreeMap::new(),
            ports: Vec::new(),
            taken: 0,
        };
        for node in 1..=cluster.options.nodes {
            cluster.add_node(node)?;
        }
        Ok(cluster)
    }

    /// The name of the cluster.
    pub fn name(&self) -> &str {
        &self.options.name
    }

    /// The ids of the nodes, running or not.
    pub fn nodes(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The role of a node's process.
    pub fn role_of(&self, node: u64) -> R {
        (self.role_of)(node)
    }

    /// The address of a node, as `host:port`.
    pub fn address(&self, node: u64) -> &str {
        &self.nodes[&node].address
    }

    /// The addresses of all nodes, in order of their ids.
    pub fn coordinators(&self) -> Vec<String> {
        self.nodes.values().map(|setup| setup.address.clone()).collect()
    }

    /// The certificates, to which the caller adds those of its services. `None` without TLS.
    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// A new address, such as a service's. It stays reserved while its process is down.
    pub fn reserve_address(&mut self) -> Result<String, ProcessError> {
        if self.ports.is_empty() || self.taken == PortBlock::PORTS {
            self.ports.push(PortBlock::claim()?);
            self.taken = 0;
        }
        self.taken += 1;
        Ok(self.ports[self.ports.len() - 1].address(self.taken - 1))
    }

    /// How a node is started.
    pub fn node_mut(&mut self, node: u64) -> &mut NodeSetup {
        self.nodes.get_mut(&node).expect("the cluster has this node")
    }

    /// Gives a further node an address, and with TLS a certificate. It is neither started nor made a member.
    pub fn add_node(&mut self, node: u64) -> Result<&mut NodeSetup, ClusterError> {
        let mut settings = self.options.settings.clone();
        if let Some(certificates) = &self.certificates {
            if !certificates.of_node(node).exists() {
                certificates.add_node(node)?;
            }
            settings.extend(certificates.settings(node));
        }
        let setup = NodeSetup {
            executable: self.options.executable.clone(),
            subcommand: self.options.subcommand.clone(),
            arguments: Vec::new(),
            settings,
            address: self.reserve_address()?,
            peers: None,
        };
        self.nodes.insert(node, setup);
        Ok(self.node_mut(node))
    }

    /// Kills a node if it runs, and forgets it. Its data and log remain, and the other nodes are not told.
    pub fn remove_node(&mut self, node: u64) {
        self.nodes.remove(&node);
        self.processes.remove((self.role_of)(node));
    }

    /// Starts all nodes. None may be running.
    pub fn start_nodes(&mut self) -> Result<(), ProcessError> {
        self.nodes()
            .into_iter()
            .try_for_each(|node| self.start_node(node))
    }

    /// Writes the configuration of a node that is not running, and starts it with its existing data.
    pub fn start_node(&mut self, node: u64) -> Result<(), ProcessError> {
        let (role, setup) = ((self.role_of)(node), self.nodes[&node].clone());
        let config = vec![
            "--config".to_owned(),
            self.configure_node(node)?.display().to_string(),
        ];
        let program = Program {
            executable: setup.executable,
            arguments: [setup.subcommand, config, setup.arguments].concat(),
        };
        self.processes.set_program(role, program);
        self.processes.start(role)
    }

    /// Writes the configuration of a node without starting it, and returns the file's path.
    pub fn configure_node(&self, node: u64) -> Result<PathBuf, ProcessError> {
        let (role, setup) = ((self.role_of)(node), &self.nodes[&node]);
        let config = NodeConfig {
            cluster: &self.options.name,
            node,
            listen: &setup.address,
            data: &self.processes.data(role),
            peers: setup.peers.clone().unwrap_or_else(|| self.peers()),
            settings: setup.settings.clone(),
        };
        self.processes.write_config(role, config)
    }

    /// Starts the cluster's program with these arguments, as a process that is not running.
    pub fn start_service(&mut self, role: R, arguments: Vec<String>) -> Result<(), ProcessError> {
        let executable = self.options.executable.clone();
        self.processes.set_program(
            role,
            Program {
                executable,
                arguments,
            },
        );
        self.processes.start(role)
    }

    /// A client of the present nodes. With TLS it has the operator's certificate.
    pub fn status_client(&self) -> Result<StatusClient, ClusterError> {
        Ok(match &self.certificates {
            Some(certificates) => {
                let credentials = Credentials::open(certificates.of_operator())?;
                StatusClient::new(self.peers(), &TlsConnector::new(credentials, PlainText::Refused))?
            }
            None => StatusClient::new(self.peers(), &TcpConnector::default())?,
        })
    }

    /// Waits for a leader that accepts transactions, and returns its status. Fails if a process exits first.
    pub async fn wait_for_leader(&mut self, within: Duration) -> Result<GetStatusReply, ClusterError> {
        self.wait_for_participants(&[], within).await
    }

    /// Like [`wait_for_leader`](Self::wait_for_leader), and the participants with these names have to be
    /// registered, too.
    pub async fn wait_for_participants(
        &mut self,
        names: &[&str],
        within: Duration,
    ) -> Result<GetStatusReply, ClusterError> {
        let client = self.status_client()?;
        let client = &client;
        let poll = move || client.check_registered(names);
        Ok(self.processes.wait_until_ready(within, poll).await?)
    }

    /// The ids and addresses of all nodes.
    pub fn peers(&self) -> Vec<(u64, String)> {
        self.nodes().into_iter().zip(self.coordinators()).collect()
    }
}

impl<R> Deref for Cluster<R> {
    type Target = Processes<R>;

    fn deref(&self) -> &Processes<R> {
        &self.processes
    }
}

impl<R> DerefMut for Cluster<R> {
    fn deref_mut(&mut self) -> &mut Processes<R> {
        &mut self.processes
    }
}
