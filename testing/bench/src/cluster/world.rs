//! Coordinators and banks, each a process with a data folder of its own.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use tempfile::TempDir;
use thiserror::Error;
use unanimo_harness::{
    Certificates, CertificatesError, NodeConfig, PortBlock, ProcessError, Processes, Program,
    coordinator_arguments, participant_arguments,
};

use crate::databases::{AdapterSettings, DatabaseError, DatabaseServer, Storage};

pub(crate) const CLUSTER: &str = "bench";
/// The name of the load generator's process, in its certificate and in the results.
pub(crate) const LOAD: &str = "load";
/// Maximum number of coordinator nodes.
const MAX_NODES: u16 = 5;
/// Maximum number of banks.
pub const MAX_MEMBERS: u16 = 10;

/// Settings for starting a cluster: the executable, the data folder and the kind of banks.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// The path of this executable, which also runs as each coordinator and bank.
    pub executable: PathBuf,
    /// The folder for the data of all processes, on a disk that honours fsync.
    pub folder: PathBuf,
    /// Where the banks keep their accounts.
    pub storage: Storage,
    /// The settings of each bank's database adapter.
    pub adapter: AdapterSettings,
    /// Whether all connections use TLS, not plain text.
    pub tls: bool,
    /// Whether transactions are answered before the banks have applied them.
    pub early_answer: bool,
}

/// Number of processes in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Size {
    /// Coordinator nodes: 1, 3 or 5.
    pub nodes: u16,
    /// Banks, each of them a member of every transaction.
    pub members: u16,
}

impl Size {
    /// Two banks, and a cluster that tolerates the loss of one node.
    pub const USUAL: Self = Self { nodes: 3, members: 2 };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    /// A coordinator node, by its id.
    Coordinator(u16),
    /// A bank, numbered from 0.
    Bank(u16),
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::Bank(bank) => write!(f, "bank-{bank:02}"),
        }
    }
}

/// The addresses of all processes.
#[derive(Debug)]
pub(crate) struct Addresses {
    ports: PortBlock,
    size: Size,
}

impl Addresses {
    /// All processes of this cluster.
    pub(crate) fn roles(&self) -> impl Iterator<Item = Role> + use<> {
        (1..=self.size.nodes)
            .map(Role::Coordinator)
            .chain((0..self.size.members).map(Role::Bank))
    }

    /// The address of a process, as `host:port`.
    pub(crate) fn of(&self, role: Role) -> String {
        self.ports.address(match role {
            Role::Coordinator(node) => node - 1,
            Role::Bank(bank) => 2 * MAX_NODES + bank,
        })
    }

    /// The address of a process's probe. A bank serves the probe at its main address.
    pub(crate) fn probe(&self, role: Role) -> String {
        match role {
            Role::Coordinator(node) => self.ports.address(MAX_NODES + node - 1),
            Role::Bank(_) => self.of(role),
        }
    }

    pub(crate) fn coordinators(&self) -> Vec<String> {
        (1..=self.size.nodes)
            .map(|node| self.of(Role::Coordinator(node)))
            .collect()
    }
}

/// Owns the processes of a cluster. Dropping it kills them, waits for their exit, and removes their data.
pub(crate) struct World {
    // Dropped before the folder, so that no process writes into it during the removal.
    processes: Processes<Role>,
    /// One database server for each bank; empty if the banks use no database.
    databases: Vec<DatabaseServer>,
    adapter: AdapterSettings,
    addresses: Addresses,
    /// `None` if the cluster runs without TLS.
    certificates: Option<Certificates>,
    folder: TempDir,
}

/// The cluster could not be set up, or a process could not be started or killed.
#[derive(Debug, Error)]
pub(crate) enum WorldError {
    #[error("cannot create a folder in {}: {source}", parent.display())]
    Folder {
        /// The parent of the data folder.
        parent: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// A new folder inside `parent`, removed when it is dropped.
pub(crate) fn new_folder(parent: &Path) -> Result<TempDir, WorldError> {
    tempfile::Builder::new()
        .prefix("unanimo-bench-")
        .tempdir_in(parent)
        .map_err(|source| WorldError::Folder {
            parent: parent.to_owned(),
            source,
        })
}

impl World {
    /// Starts all processes with their data in a new folder.
    pub(crate) async fn start(settings: &ClusterSettings, size: Size) -> Result<Self, WorldError> {
        let folder = new_folder(&settings.folder)?;
        let ports = PortBlock::claim().map_err(ProcessError::from)?;
        let certificates = match settings.tls {
            true => Some(make_certificates(folder.path(), size)?),
            false => None,
        };
        let mut world = Self {
            processes: Processes::new(folder.path()),
            databases: settings
                .storage
                .start_servers(folder.path(), size.members)
                .await?,
            adapter: settings.adapter,
            addresses: Addresses { ports, size },
            certificates,
            folder,
        };
        for role in world.addresses.roles() {
            let program = Program {
                executable: settings.executable.clone(),
                arguments: world.arguments(role)?,
            };
            world.processes.set_program(role, program);
            world.processes.start(role)?;
        }
        Ok(world)
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The folders with the certificates of the load generator and of an operator; `None` if the cluster runs
    /// without TLS.
    pub(crate) fn callers(&self) -> Option<[PathBuf; 2]> {
        let certificates = self.certificates.as_ref()?;
        Some([certificates.of(LOAD), certificates.of_operator()])
    }

    /// The folder with all data.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The ids of the running processes.
    pub(crate) fn processes(&self) -> BTreeMap<Role, u32> {
        let roles = self.addresses.roles();
        roles
            .filter_map(|role| Some((role, self.processes.id(role)?)))
            .collect()
    }

    /// The process ids of the banks' database servers; empty if the banks use no database.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (Role, u32)> {
        let servers = (0..).zip(&self.databases);
        servers.filter_map(|(bank, server)| Some((Role::Bank(bank), server.process()?)))
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self, role: Role) -> Result<(), WorldError> {
        Ok(self.processes.kill(role)?)
    }

    /// Restarts a killed process with its data.
    pub(crate) fn restart(&mut self, role: Role) -> Result<(), WorldError> {
        Ok(self.processes.start(role)?)
    }

    /// The last lines of every log.
    pub(crate) fn log_tails(&self) -> String {
        self.processes.log_tails()
    }

    fn arguments(&self, role: Role) -> Result<Vec<String>, ProcessError> {
        let (data, listen) = (self.processes.data(role), self.addresses.of(role));
        let (coordinators, certificates) = (self.addresses.coordinators(), self.certificates.as_ref());
        Ok(match role {
            Role::Coordinator(node) => {
                let config = NodeConfig {
                    cluster: CLUSTER,
                    node: node.into(),
                    listen: &listen,
                    data: &data,
                    peers: (1..).zip(coordinators).collect(),
                    settings: certificates
                        .map(|certificates| certificates.settings(node.into()))
                        .unwrap_or_default(),
                };
                let mut arguments = coordinator_arguments(&self.processes.write_config(role, config)?);
                arguments.extend(["--probe".to_owned(), self.addresses.probe(role)]);
                arguments
            }
            Role::Bank(bank) => {
                let name = role.to_string();
                let mut arguments = participant_arguments("bank", &name, &listen, &coordinators, &data);
                arguments.extend(["--cluster", CLUSTER].map(str::to_owned));
                if let Some(certificates) = certificates {
                    let folder = certificates.of(&name).display().to_string();
                    arguments.extend(["--certificates".to_owned(), folder]);
                }
                if let Some(server) = self.databases.get(usize::from(bank)) {
                    arguments.extend(server.arguments());
                    arguments.extend(self.adapter.arguments());
                }
                arguments
            }
        })
    }
}

fn make_certificates(folder: &Path, size: Size) -> Result<Certificates, CertificatesError> {
    let certificates = Certificates::make(folder.join("certificates"), CLUSTER, size.nodes.into())?;
    for bank in 0..size.members {
        certificates.add_participant(&Role::Bank(bank).to_string())?;
    }
    certificates.add_client(LOAD)?;
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_servers_have_different_addresses() {
        let addresses = Addresses {
            ports: PortBlock::claim().unwrap(),
            size: Size {
                nodes: MAX_NODES,
                members: MAX_MEMBERS,
            },
        };
        let probes = (1..=MAX_NODES).map(|node| addresses.probe(Role::Coordinator(node)));
        let all: BTreeSet<String> = addresses
            .roles()
            .map(|role| addresses.of(role))
            .chain(probes)
            .collect();
        assert_eq!(all.len(), usize::from(2 * MAX_NODES + MAX_MEMBERS));
    }
}
