//! The processes of a run: the harness's cluster of coordinators, and two banks.
//!
//! The [`observer`] polls the status of all processes. While transfers run, [`faults`] kills processes on a
//! `schedule`, or `tls_change` changes their TLS setup, or [`alerts`] checks that no alert fires.

pub mod alerts;
pub mod faults;
pub mod observer;
mod role;
pub(crate) mod schedule;
pub(crate) mod tls_change;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use reference_bank::BankName;
use unanimo_client::{Client, ClientOptions, Credentials};
use unanimo_harness::{
    Certificates, CertificatesError, Cluster, ClusterError, ClusterOptions, ProcessError, Program,
    participant_arguments,
};
use unanimo_transport::{BadAddress, Connector, PlainText, TcpConnector, TlsConnector};

use self::observer::Observer;
pub use self::role::Role;
use crate::banks::database::{Database, Databases};
use crate::{BoxError, CLUSTER};

/// The name of the application, which submits the transfers.
pub const APPLICATION: &str = "transfers";
/// Coordinator nodes. Three of them tolerate the loss of one.
pub const NODES: u64 = 3;
/// Timeout of a graceful stop, during which the process waits up to 5 s for its active transactions.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(60);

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

/// How the processes of a run are started.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The executable of all processes.
    pub program: PathBuf,
    /// Another version, which coordinators run on alternate starts.
    pub other_coordinator: Option<PathBuf>,
    /// Another version, which banks run on alternate starts.
    pub other_bank: Option<PathBuf>,
    /// The TLS setting of all processes at first.
    pub tls: Tls,
    /// The servers of the banks that keep their accounts in a database.
    pub databases: Databases,
    /// If set, each bank with a database runs this many processes, which share a journal there. Otherwise it
    /// runs one, with the journal in its data folder.
    pub processes: Option<u16>,
    /// Whether all processes serve metrics.
    pub has_metrics: bool,
    /// Further settings of all nodes.
    pub node_settings: toml::Table,
}

impl Setup {
    /// One version, in plain text, with banks on files.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            other_coordinator: None,
            other_bank: None,
            tls: Tls::Off,
            databases: Databases::new(),
            processes: None,
            has_metrics: false,
            node_settings: toml::Table::new(),
        }
    }

    /// The executable for this start of a process. Alternates between the versions, so that neighbouring
    /// processes run different ones.
    fn program_at(&self, role: Role, start: u64) -> PathBuf {
        let (other, position) = match role {
            Role::Coordinator(node) => (&self.other_coordinator, node - 1),
            Role::Bank(bank, number) => (&self.other_bank, bank as u64 + u64::from(number)),
            Role::Database(_) => (&None, 0),
        };
        let is_others_turn = (position + start) % 2 == 1;
        other
            .as_ref()
            .filter(|_| is_others_turn)
            .unwrap_or(&self.program)
            .clone()
    }
}

/// The processes of a run. Dropping the cluster kills them and waits for their exit.
///
/// It dereferences to the harness's [`Cluster`], which manages the nodes, and kills, pauses and resumes any
/// process by its role.
pub struct BankCluster {
    cluster: Cluster<Role>,
    setup: Setup,
    /// The harness gives a node its certificate for good, but here each start has its own TLS setting.
    certificates: Certificates,
    /// The settings that differ from the first one.
    tls: BTreeMap<Role, Tls>,
    starts: BTreeMap<Role, u64>,
    /// The addresses of the banks' processes.
    banks: BTreeMap<Role, String>,
    /// Where the processes serve their metrics. Empty if they serve none.
    metrics: BTreeMap<Role, String>,
}

impl BankCluster {
    /// Makes the certificates and starts all processes, with their data in this folder.
    pub fn start(folder: &Path, setup: Setup) -> Result<Self, ClusterError> {
        let certificates = make_certificates(folder.join("certificates"))?;
        let mut cluster = Self::new(folder, setup, certificates)?;
        for role in cluster.roles() {
            cluster.start_process(role)?;
        }
        Ok(cluster)
    }

    /// Reserves the addresses, and starts nothing.
    pub fn new(folder: &Path, setup: Setup, certificates: Certificates) -> Result<Self, ClusterError> {
        let options = ClusterOptions {
            nodes: NODES,
            ..ClusterOptions::new(CLUSTER, &setup.program)
        };
        let mut cluster = Cluster::new(folder, options, Role::Coordinator)?;
        let mut banks = BTreeMap::new();
        for (&bank, database) in &setup.databases {
            cluster.add_server(Role::Database(bank), database.server.shared.clone());
        }
        for bank in BankName::ALL {
            let processes = setup.processes.filter(|_| setup.databases.contains_key(&bank));
            for number in 1..=processes.unwrap_or(1) {
                banks.insert(Role::Bank(bank, number), cluster.reserve_address()?);
            }
        }
        let mut cluster = Self {
            cluster,
            setup,
            certificates,
            tls: BTreeMap::new(),
            starts: BTreeMap::new(),
            banks,
            metrics: BTreeMap::new(),
        };
        if cluster.setup.has_metrics {
            for role in cluster.roles() {
                let address = cluster.reserve_address()?;
                cluster.metrics.insert(role, address);
            }
        }
        Ok(cluster)
    }

    /// The certificates of all processes, whether they use them or not.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// The database servers.
    pub fn databases(&self) -> &Databases {
        &self.setup.databases
    }

    /// All processes: first the nodes, and then those of the banks.
    pub fn roles(&self) -> Vec<Role> {
        let nodes = self.nodes().into_iter().map(Role::Coordinator);
        nodes.chain(self.banks.keys().copied()).collect()
    }

    /// The processes of a bank.
    pub fn processes_of(&self, bank: BankName) -> Vec<Role> {
        let roles = self.banks.keys().copied();
        roles.filter(|role| role.serves() == Some(bank)).collect()
    }

    /// The address of a process, as `host:port`.
    pub fn address_of(&self, role: Role) -> &str {
        match role {
            Role::Coordinator(node) => self.address(node),
            Role::Bank(..) => &self.banks[&role],
            Role::Database(bank) => &self.setup.databases[&bank].server.address,
        }
    }

    /// Where the processes serve their metrics, as `host:port`.
    pub(crate) fn metrics_addresses(&self) -> Vec<String> {
        self.metrics.values().cloned().collect()
    }

    /// An observer of the present processes. With TLS it has the operator's certificate.
    pub fn observer(&self) -> Result<Observer, BoxError> {
        Ok(self.observer_with(&*self.connector(self.certificates.of_operator())?)?)
    }

    pub(crate) fn observer_with(&self, connector: &dyn Connector) -> Result<Observer, BadAddress> {
        Observer::new(self.peers(), &self.banks, connector)
    }

    /// A client of the present nodes. With TLS it has the application's certificate.
    pub fn client(&self) -> Result<Client, BoxError> {
        let options = ClientOptions::new(CLUSTER.parse()?, self.coordinators());
        Ok(Client::new(
            options,
            &*self.connector(self.certificates.of(APPLICATION))?,
        )?)
    }

    fn connector(&self, certificate: PathBuf) -> Result<Arc<dyn Connector>, BoxError> {
        if self.setup.tls == Tls::Off {
            return Ok(TcpConnector::shared());
        }
        Ok(Arc::new(TlsConnector::new(
            Credentials::open(certificate)?,
            PlainText::Refused,
        )))
    }

    /// Stops a process gracefully, and starts it again with this TLS setting.
    pub async fn redeploy(&mut self, role: Role, tls: Tls) -> Result<(), ProcessError> {
        self.stop(role, STOP_TIMEOUT).await?;
        self.tls.insert(role, tls);
        self.start_process(role)
    }

    /// Starts a process that is not running, on its existing data, in the version whose turn it is.
    pub fn start_process(&mut self, role: Role) -> Result<(), ProcessError> {
        let starts = self.starts.entry(role).or_default();
        let executable = self.setup.program_at(role, *starts);
        *starts += 1;
        match role {
            Role::Coordinator(node) => {
                let settings = self.node_settings(node);
                let setup = self.node_mut(node);
                (setup.executable, setup.settings) = (executable, settings);
                self.start_node(node)
            }
            Role::Bank(bank, number) => self.start_bank(bank, number, executable),
            Role::Database(_) => unreachable!("a server restarts through its own handle"),
        }
    }

    /// Starts a process of a bank with this executable, and with the addresses of the present nodes.
    pub fn start_bank(
        &mut self,
        bank: BankName,
        number: u16,
        executable: PathBuf,
    ) -> Result<(), ProcessError> {
        let role = Role::Bank(bank, number);
        let (listen, data) = (self.address_of(role), self.data(role));
        let mut arguments = participant_arguments("bank", bank.as_str(), listen, &self.coordinators(), &data);
        if self.tls_of(role) != Tls::Off {
            let folder = self.certificates.of(bank.participant().as_str());
            arguments.extend(["--certificates".to_owned(), folder.display().to_string()]);
        }
        if let Some(address) = self.metrics.get(&role) {
            arguments.extend(["--metrics".to_owned(), address.clone()]);
        }
        if let Some(Database { server }) = self.databases().get(&bank) {
            arguments.extend([format!("--{}", server.product), server.url.clone()]);
            arguments.extend(self.setup.processes.map(|_| "--shares-journal".to_owned()));
        }
        self.set_program(
            role,
            Program {
                executable,
                arguments,
            },
        );
        self.cluster.start(role)
    }

    /// The configuration of a node, beyond its addresses and its folder.
    pub fn node_settings(&self, node: u64) -> toml::Table {
        let role = Role::Coordinator(node);
        let mut settings = toml::toml! {
            // The voting timeout is long because a killed bank votes only after its restart, which takes
            // seconds on a busy machine.
            [limits]
            voting_timeout_ms = 30000
        };
        settings.extend(self.setup.node_settings.clone());
        if self.tls_of(role) != Tls::Off {
            settings.extend(self.certificates.settings(node));
            settings.insert("tls".to_owned(), self.tls_of(role).to_string().into());
        }
        if let Some(address) = self.metrics.get(&role) {
            settings.insert("metrics_address".to_owned(), address.clone().into());
        }
        settings
    }

    fn tls_of(&self, role: Role) -> Tls {
        self.tls.get(&role).copied().unwrap_or(self.setup.tls)
    }
}

impl Deref for BankCluster {
    type Target = Cluster<Role>;

    fn deref(&self) -> &Cluster<Role> {
        &self.cluster
    }
}

impl DerefMut for BankCluster {
    fn deref_mut(&mut self) -> &mut Cluster<Role> {
        &mut self.cluster
    }
}

/// Creates a certificate authority in this folder, and certificates for all processes, the application and an
/// operator.
fn make_certificates(folder: PathBuf) -> Result<Certificates, CertificatesError> {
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
        let setup = Setup {
            other_coordinator: Some("old".into()),
            ..Setup::new("this")
        };
        let starts = |role| [0, 1, 2].map(|start| setup.program_at(role, start));
        let expected = |names: [&str; 3]| names.map(PathBuf::from);
        assert_eq!(starts(Role::Coordinator(1)), expected(["this", "old", "this"]));
        assert_eq!(starts(Role::Coordinator(2)), expected(["old", "this", "old"]));
        assert_eq!(starts(Role::bank(BankName::North)), expected(["this"; 3]));
    }
}
