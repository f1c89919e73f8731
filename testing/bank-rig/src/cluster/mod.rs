//! The processes of a run: three coordinators and two banks, each with a data folder of its own.
//!
//! A bank may keep its accounts in a [`database`] server. The [`observer`] polls the status of all processes.
//! While transfers run, [`faults`] kills processes on a [`schedule`], or [`tls_change`] changes their TLS
//! setup, or [`alerts`] checks that no alert fires.

pub mod alerts;
pub mod database;
pub mod faults;
pub mod observer;
pub mod schedule;
pub mod tls_change;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use reference_bank::BankName;
use unanimo_harness::{
    Certificates, CertificatesError, Cluster, ClusterError, ClusterOptions, ProcessError, Processes, Program,
    participant_arguments,
};

use crate::cluster::database::{Database, Databases};

/// The name of the cluster.
pub const CLUSTER: &str = "bank-transfer";
/// The name of the application, which submits the transfers.
pub const APPLICATION: &str = "transfers";
/// Coordinator nodes. Three of them tolerate the loss of one.
pub const NODES: u64 = 3;
/// Timeout of a graceful stop, during which the process waits up to 5 s for its active transactions.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// One of the processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A coordinator node, by its id.
    Coordinator(u64),
    /// The process of the named bank.
    Bank(BankName),
    /// An additional process of a bank that keeps its journal in its database. These processes are numbered
    /// from 2.
    AdditionalBankProcess(BankName, u16),
}

impl Role {
    /// The coordinator nodes, and the first process of each bank.
    pub fn all() -> impl Iterator<Item = Self> {
        let coordinators = (1..=NODES).map(Self::Coordinator);
        coordinators.chain(BankName::ALL.map(Self::Bank))
    }

    /// Whether the process is a coordinator node.
    pub fn is_coordinator(&self) -> bool {
        matches!(self, Self::Coordinator(_))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::Bank(bank) => write!(f, "{bank}"),
            Self::AdditionalBankProcess(bank, number) => write!(f, "{bank}-{number}"),
        }
    }
}

/// Whether a process uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// The process has no certificate.
    Off,
    /// The process has a certificate. A node also accepts plain text.
    Offered,
    /// The process has a certificate. A node refuses plain text.
    Required,
}

impl fmt::Display for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Offered => "offered",
            Self::Required => "required",
        })
    }
}

/// The addresses of all processes.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    addresses: BTreeMap<Role, String>,
}

impl Addresses {
    /// The address of a process, as `host:port`.
    pub fn of(&self, role: Role) -> &str {
        &self.addresses[&role]
    }

    /// Adds a process, or changes its address.
    pub fn set(&mut self, role: Role, address: String) {
        self.addresses.insert(role, address);
    }

    /// Forgets a process.
    pub fn remove(&mut self, role: Role) {
        self.addresses.remove(&role);
    }

    /// All processes.
    pub fn roles(&self) -> impl Iterator<Item = Role> + use<> {
        self.addresses.keys().copied().collect::<Vec<_>>().into_iter()
    }

    /// The processes of a bank.
    pub fn processes_of(&self, bank: BankName) -> Vec<Role> {
        let is_of_bank = |role: &Role| match role {
            Role::Bank(of) | Role::AdditionalBankProcess(of, _) => *of == bank,
            Role::Coordinator(_) => false,
        };
        self.addresses.keys().copied().filter(is_of_bank).collect()
    }

    /// The ids of the coordinator nodes.
    pub fn nodes(&self) -> Vec<u64> {
        let node = |role: &Role| match role {
            Role::Coordinator(node) => Some(*node),
            Role::Bank(_) | Role::AdditionalBankProcess(..) => None,
        };
        self.addresses.keys().filter_map(node).collect()
    }

    /// The addresses of the coordinator nodes.
    pub fn coordinators(&self) -> Vec<String> {
        let address = |node| self.of(Role::Coordinator(node)).to_owned();
        self.nodes().into_iter().map(address).collect()
    }
}

/// The processes of a run. Dropping the cluster kills them and waits for their exit.
///
/// It dereferences to the harness's [`Processes`], which kills, pauses and resumes a process by its role.
pub struct BankCluster {
    cluster: Cluster<Role>,
    programs: Programs,
    starts: BTreeMap<Role, usize>,
    databases: Databases,
    /// Whether the banks with a database keep their journals there.
    share_journals: bool,
    addresses: Addresses,
    certificates: Certificates,
    tls: BTreeMap<Role, Tls>,
    /// Where the processes serve their metrics. Empty if they serve none.
    metrics: BTreeMap<Role, String>,
}

/// The executables of the processes.
#[derive(Clone, Debug)]
pub struct Programs {
    /// This version.
    pub this: PathBuf,
    /// Another version, which coordinators run on alternate starts.
    pub other_coordinator: Option<PathBuf>,
    /// Another version, which banks run on alternate starts.
    pub other_bank: Option<PathBuf>,
}

impl Programs {
    /// Only this version.
    pub fn only(this: PathBuf) -> Self {
        Self {
            this,
            other_coordinator: None,
            other_bank: None,
        }
    }

    /// The executable for this start of a process. Alternates between the versions, so that neighbouring
    /// processes run different ones.
    fn at_start(&self, role: Role, start: usize) -> PathBuf {
        let other = match role {
            Role::Coordinator(_) => &self.other_coordinator,
            Role::Bank(_) | Role::AdditionalBankProcess(..) => &self.other_bank,
        };
        let index = Role::all().position(|other| other == role).unwrap_or_default();
        match other {
            Some(other) if (index + start) % 2 == 1 => other.clone(),
            Some(_) | None => self.this.clone(),
        }
    }
}

impl BankCluster {
    /// Starts all processes without TLS, with their data in this folder.
    pub fn start(programs: &Programs, folder: &Path) -> Result<Self, ClusterError> {
        Self::start_with(programs, folder, Tls::Off, Databases::new(), None, false)
    }

    /// Starts all processes. A bank in `databases` keeps its accounts there. If `processes` is set, each such
    /// bank runs that many processes, which share a journal in the database; otherwise it runs one, with the
    /// journal in its data folder. With `has_metrics`, all processes serve metrics.
    pub fn start_with(
        programs: &Programs,
        folder: &Path,
        tls: Tls,
        databases: Databases,
        processes: Option<u16>,
        has_metrics: bool,
    ) -> Result<Self, ClusterError> {
        // The harness gives a node its certificate for good, but here each start has its own TLS setting.
        let certificates = make_certificates(folder.join("certificates"))?;
        let options = ClusterOptions {
            nodes: NODES,
            ..ClusterOptions::new(CLUSTER, &programs.this)
        };
        let mut cluster = Cluster::new(folder, options, Role::Coordinator)?;
        let further = databases.keys().flat_map(|&bank| {
            (2..=processes.unwrap_or(1)).map(move |number| Role::AdditionalBankProcess(bank, number))
        });
        let (mut addresses, mut metrics) = (Addresses::default(), BTreeMap::new());
        for role in Role::all().chain(further) {
            match role {
                Role::Coordinator(node) => addresses.set(role, cluster.address(node).to_owned()),
                Role::Bank(_) | Role::AdditionalBankProcess(..) => {
                    addresses.set(role, cluster.reserve_address()?)
                }
            }
            if has_metrics {
                metrics.insert(role, cluster.reserve_address()?);
            }
        }
        let mut cluster = Self {
            cluster,
            programs: programs.clone(),
            starts: BTreeMap::new(),
            databases,
            share_journals: processes.is_some(),
            tls: addresses.roles().map(|role| (role, tls)).collect(),
            addresses,
            certificates,
            metrics,
        };
        for role in cluster.addresses.roles() {
            cluster.start_process(role)?;
        }
        Ok(cluster)
    }

    /// The certificates of all processes, whether they use them or not.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// The database servers.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// The addresses of all processes.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Where the processes serve their metrics, as `host:port`.
    pub fn metrics_addresses(&self) -> Vec<String> {
        self.metrics.values().cloned().collect()
    }

    /// Restarts a process gracefully, with this TLS setting.
    pub async fn restart(&mut self, role: Role, tls: Tls) -> Result<(), ProcessError> {
        self.stop(role, STOP_TIMEOUT).await?;
        self.tls.insert(role, tls);
        self.start_process(role)
    }

    /// Starts a process that is not running, on its existing data, in the version whose turn it is.
    pub fn start_process(&mut self, role: Role) -> Result<(), ProcessError> {
        let starts = self.starts.entry(role).or_default();
        let executable = self.programs.at_start(role, *starts);
        *starts += 1;
        match role {
            Role::Coordinator(node) => {
                let settings = self.node_settings(node);
                let setup = self.cluster.node_mut(node);
                (setup.executable, setup.settings) = (executable, settings);
                self.cluster.start_node(node)
            }
            Role::Bank(bank) | Role::AdditionalBankProcess(bank, _) => {
                let arguments = self.bank_arguments(bank, role);
                self.cluster.set_program(
                    role,
                    Program {
                        executable,
                        arguments,
                    },
                );
                self.cluster.start(role)
            }
        }
    }

    /// The last lines of every log, including those of the database servers.
    pub fn log_tails(&self) -> String {
        let databases = self.databases.values().map(Database::log_tail);
        self.cluster.log_tails() + &databases.collect::<String>()
    }

    fn node_settings(&self, node: u64) -> toml::Table {
        let role = Role::Coordinator(node);
        let mut settings = toml::toml! {
            // The voting timeout is long because a killed bank votes only after its restart, which takes
            // seconds on a busy machine.
            [limits]
            voting_timeout_ms = 30000
        };
        if self.tls[&role] != Tls::Off {
            settings.extend(self.certificates.settings(node));
            settings.insert("tls".to_owned(), self.tls[&role].to_string().into());
        }
        if let Some(address) = self.metrics.get(&role) {
            settings.insert("metrics_address".to_owned(), address.clone().into());
        }
        settings
    }

    fn bank_arguments(&self, bank: BankName, role: Role) -> Vec<String> {
        let (listen, coordinators) = (self.addresses.of(role), self.addresses.coordinators());
        let mut arguments =
            participant_arguments("bank", bank.as_str(), listen, &coordinators, &self.data(role));
        if self.tls[&role] != Tls::Off {
            let folder = self.certificates.of(bank.participant().as_str());
            arguments.extend(["--certificates".to_owned(), folder.display().to_string()]);
        }
        if let Some(address) = self.metrics.get(&role) {
            arguments.extend(["--metrics".to_owned(), address.clone()]);
        }
        if let Some(database) = self.databases.get(&bank) {
            arguments.extend([format!("--{}", database.product()), database.url().to_owned()]);
            if self.share_journals {
                arguments.push("--shares-journal".to_owned());
            }
        }
        arguments
    }
}

impl Deref for BankCluster {
    type Target = Processes<Role>;

    fn deref(&self) -> &Processes<Role> {
        &self.cluster
    }
}

impl DerefMut for BankCluster {
    fn deref_mut(&mut self) -> &mut Processes<Role> {
        &mut self.cluster
    }
}

/// Creates a certificate authority in this folder, and certificates for all processes, the application and an
/// operator.
pub(crate) fn make_certificates(folder: PathBuf) -> Result<Certificates, CertificatesError> {
    let certificates = Certificates::make(folder, CLUSTER, NODES)?;
    for bank in BankName::ALL {
        certificates.add_participant(bank.participant().as_str())?;
    }
    certificates.add_client(APPLICATION)?;
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_alternate_between_starts_and_neighbours() {
        let programs = Programs {
            other_coordinator: Some("old".into()),
            ..Programs::only("this".into())
        };
        let starts = |role| [0, 1, 2].map(|start| programs.at_start(role, start));
        let expected = |names: [&str; 3]| names.map(PathBuf::from);
        assert_eq!(starts(Role::Coordinator(1)), expected(["this", "old", "this"]));
        assert_eq!(starts(Role::Coordinator(2)), expected(["old", "this", "old"]));
        assert_eq!(starts(Role::Bank(BankName::North)), expected(["this"; 3]));
    }
}
