//! Coordinators and banks, each a process with a data folder of its own.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use bank_transfer::BoxError;
use bank_transfer::banks::database::Database;
use tempfile::TempDir;
use unanimo_harness::{Cluster, ClusterOptions, participant_arguments};

use super::links::Links;
use crate::CLUSTER;
use crate::bank::settings::{AdapterSettings, Storage};
use crate::bank::tables::{ACCOUNTS, start_databases};

/// The name of the load generator's process, in its certificate and in the results.
pub(crate) const LOAD: &str = "load";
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
    /// Whether all connections pass through proxies that can delay them.
    pub proxies: bool,
}

/// Number of processes in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Coordinator nodes: 1, 3 or 5.
    pub nodes: u16,
    /// Banks. Usually each of them is a member of every transaction.
    pub members: u16,
}

impl Size {
    /// Two banks, and a cluster that tolerates the loss of one node.
    pub const USUAL: Self = Self { nodes: 3, members: 2 };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    /// A coordinator node, by its id.
    Coordinator(u64),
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

/// The processes of a measurement. Dropping it kills them, waits for their exit, and removes their data.
pub(crate) struct World {
    // Dropped before the folder, so that no process writes into it during the removal.
    pub(crate) cluster: Cluster<Role>,
    /// One database server for each bank; empty if the banks use no database.
    pub(super) databases: Vec<Database>,
    /// Where each process serves its probe. For a bank that is its only address.
    probes: BTreeMap<Role, String>,
    pub(crate) links: Links,
    folder: TempDir,
}

/// A new folder inside `parent`, removed when it is dropped.
pub(crate) fn new_folder(parent: &Path) -> Result<TempDir, String> {
    let created = tempfile::Builder::new()
        .prefix("unanimo-bench-")
        .tempdir_in(parent);
    created.map_err(|error| format!("cannot create a folder in {} (--data): {error}", parent.display()))
}

impl World {
    /// Starts all processes with their data in a new folder.
    pub(crate) async fn start(settings: &ClusterSettings, size: Size) -> Result<Self, BoxError> {
        let mut world = Self::new(settings, size)?;
        let (storage, kind) = (settings.storage, settings.adapter.kind);
        world.databases = start_databases(storage, kind, world.folder(), size.members, ACCOUNTS).await?;
        if settings.proxies {
            world.add_proxies().await?;
        }
        world.cluster.start_nodes()?;
        for bank in 0..size.members {
            world.start_bank(bank, settings.adapter)?;
        }
        if let Some(certificates) = world.cluster.certificates() {
            certificates.add_client(LOAD)?;
        }
        Ok(world)
    }

    /// Reserves the addresses, and starts nothing.
    fn new(settings: &ClusterSettings, size: Size) -> Result<Self, BoxError> {
        let folder = new_folder(&settings.folder)?;
        let options = ClusterOptions {
            nodes: size.nodes.into(),
            tls: settings.tls,
            ..ClusterOptions::new(CLUSTER, &settings.executable)
        };
        let mut cluster = Cluster::new(folder.path(), options, Role::Coordinator)?;
        let mut probes = BTreeMap::new();
        for node in cluster.nodes() {
            let probe = cluster.reserve_address()?;
            cluster.node_mut(node).arguments = vec!["--probe".to_owned(), probe.clone()];
            probes.insert(Role::Coordinator(node), probe);
        }
        for bank in 0..size.members {
            probes.insert(Role::Bank(bank), cluster.reserve_address()?);
        }
        Ok(Self {
            cluster,
            databases: Vec::new(),
            probes,
            links: Links::default(),
            folder,
        })
    }

    /// Puts a proxy before each node, bank and database, and makes the nodes advertise theirs.
    async fn add_proxies(&mut self) -> io::Result<()> {
        let mut servers = self.cluster.coordinators();
        servers.extend(self.banks().map(|(_, address)| address.to_owned()));
        servers.extend(
            self.databases
                .iter()
                .map(|database| database.server.address.clone()),
        );
        for server in servers {
            self.links.add(server).await?;
        }
        let peers: Vec<_> = self
            .cluster
            .nodes()
            .into_iter()
            .zip(self.coordinators())
            .collect();
        for node in self.cluster.nodes() {
            self.cluster.node_mut(node).peers = Some(peers.clone());
        }
        Ok(())
    }

    /// The addresses at which banks and clients reach the nodes.
    pub(crate) fn coordinators(&self) -> Vec<String> {
        let nodes = self.cluster.coordinators();
        nodes
            .iter()
            .map(|node| self.links.address_of(node).to_owned())
            .collect()
    }

    fn start_bank(&mut self, bank: u16, adapter: AdapterSettings) -> Result<(), BoxError> {
        let role = Role::Bank(bank);
        let (name, data) = (role.to_string(), self.cluster.data(role));
        let (listen, coordinators) = (&self.probes[&role], self.coordinators());
        let mut arguments = participant_arguments("bank", &name, listen, &coordinators, &data);
        arguments.extend(["--advertise", self.links.address_of(listen)].map(str::to_owned));
        arguments.extend(adapter.arguments());
        if let Some(certificates) = self.cluster.certificates() {
            certificates.add_participant(&name)?;
            let folder = certificates.of(&name).display().to_string();
            arguments.extend(["--certificates".to_owned(), folder]);
        }
        if let Some(Database { server }) = self.databases.get(usize::from(bank)) {
            let url = server
                .url
                .replace(&server.address, self.links.address_of(&server.address));
            arguments.extend([format!("--{}", server.product), url]);
        }
        Ok(self.cluster.start_service(role, arguments)?)
    }

    /// Each process with the address of its probe.
    pub(crate) fn probes(&self) -> impl Iterator<Item = (Role, &str)> {
        self.probes
            .iter()
            .map(|(role, address)| (*role, address.as_str()))
    }

    /// Each bank with its address.
    pub(crate) fn banks(&self) -> impl Iterator<Item = (Role, &str)> {
        self.probes().filter(|(role, _)| matches!(role, Role::Bank(_)))
    }

    /// The folder with all data.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_servers_have_different_addresses() {
        let settings = ClusterSettings {
            executable: "bench".into(),
            folder: std::env::temp_dir(),
            storage: Storage::Journal,
            adapter: AdapterSettings::default(),
            tls: false,
            early_answer: false,
            proxies: false,
        };
        let size = Size {
            nodes: 5,
            members: MAX_MEMBERS,
        };
        let world = World::new(&settings, size).unwrap();
        let probes = world.probes().map(|(_, address)| address.to_owned());
        let all: BTreeSet<String> = probes.chain(world.cluster.coordinators()).collect();
        assert_eq!(all.len(), usize::from(2 * size.nodes + size.members));
    }
}
