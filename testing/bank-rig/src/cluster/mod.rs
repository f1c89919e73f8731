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
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use toml::Table;

use reference_bank::BankName;
use unanimo_harness::{
    Certificates, CertificatesError, NodeConfig, PortBlock, ProcessError, Processes, Program,
    coordinator_arguments, participant_arguments,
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
    fn new(ports: &PortBlock, further: impl Iterator<Item = Role>) -> Self {
        let addresses = Role::all()
            .chain(further)
            .zip(0..)
            .map(|(role, index)| (role, ports.address(index)));
        Self {
            addresses: addresses.collect(),
        }
    }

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
pub struct Cluster {
    processes: Processes<Role>,
    programs: Programs,
    starts: BTreeMap<Role, usize>,
    databases: Databases,
    /// Whether the banks with a database keep their journals there.
    share_journals: bool,
    addresses: Addresses,
    /// None if no process ever uses TLS.
    certificates: Option<Certificates>,
    tls: BTreeMap<Role, Tls>,
    /// Where the processes serve their metrics, if they do.
    metrics: Option<PortBlock>,
    // Reserves the ports of processes that are being restarted.
    _ports: PortBlock,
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

    /// Whether the other versions support TLS. The first release does not.
    pub(crate) fn all_support_tls(&self) -> bool {
        let mut others = [&self.other_coordinator, &self.other_bank].into_iter().flatten();
        others.all(|program| {
            let help = Command::new(program).args(["bank", "--help"]).output();
            // A program that cannot run counts as lacking TLS here; the error is reported later, when the
            // cluster starts it.
            help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--certificates"))
        })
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

impl Cluster {
    /// Starts all processes without TLS, with their data in this folder.
    pub fn start(programs: &Programs, folder: &Path) -> Result<Self, ProcessError> {
        Self::start_with(programs, folder, (None, Tls::Off), Databases::new(), None, false)
    }

    /// Starts all processes. A bank in `databases` keeps its accounts there. If `processes` is set, each such
    /// bank runs that many processes, which share a journal in the database; otherwise it runs one, with the
    /// journal in its data folder. With `has_metrics`, all processes serve metrics.
    pub fn start_with(
        programs: &Programs,
        folder: &Path,
        (certificates, tls): (Option<Certificates>, Tls),
        databases: Databases,
        processes: Option<u16>,
        has_metrics: bool,
    ) -> Result<Self, ProcessError> {
        let ports = PortBlock::claim()?;
        let metrics = has_metrics.then(PortBlock::claim).transpose()?;
        let numbers = 2..=processes.unwrap_or(1);
        let further = databases.values().flat_map(|database| {
            let bank = database.bank();
            let of_bank = move |number| Role::AdditionalBankProcess(bank, number);
            numbers.clone().map(of_bank)
        });
        let addresses = Addresses::new(&ports, further);
        let tls = addresses.roles().map(|role| (role, tls)).collect();
        let mut cluster = Self {
            processes: Processes::new(folder),
            programs: programs.clone(),
            starts: BTreeMap::new(),
            databases,
            share_journals: processes.is_some(),
            addresses,
            certificates,
            tls,
            metrics,
            _ports: ports,
        };
        for role in cluster.addresses.roles() {
            cluster.start_process(role)?;
        }
        Ok(cluster)
    }

    /// The data folder of a process.
    pub fn data(&self, role: Role) -> PathBuf {
        self.processes.data(role)
    }

    /// The certificates. None if no process ever uses TLS.
    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// The log of a process.
    pub fn log(&self, role: Role) -> PathBuf {
        self.processes.log(role)
    }

    /// The database servers.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// The addresses of all processes.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Where a process serves its metrics, as `host:port`.
    pub fn metrics_of(&self, role: Role) -> Option<String> {
        let index = self.addresses.roles().position(|other| other == role)?;
        Some(self.metrics.as_ref()?.address(u16::try_from(index).ok()?))
    }

    /// The process id, unless the process was killed and not restarted.
    pub fn process(&self, role: Role) -> Option<u32> {
        self.processes.id(role)
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self, role: Role) -> Result<(), ProcessError> {
        self.processes.kill(role)
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self, role: Role) -> Result<(), ProcessError> {
        self.processes.pause(role)
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, role: Role) -> Result<(), ProcessError> {
        self.processes.resume(role)
    }

    /// Restarts a process gracefully, with this TLS setting.
    pub async fn restart(&mut self, role: Role, tls: Tls) -> Result<(), ProcessError> {
        self.processes.stop(role, STOP_TIMEOUT).await?;
        self.tls.insert(role, tls);
        self.start_process(role)
    }

    /// Starts a process that is not running, on its existing data.
    pub fn start_process(&mut self, role: Role) -> Result<(), ProcessError> {
        let starts = self.starts.entry(role).or_default();
        let executable = self.programs.at_start(role, *starts);
        *starts += 1;
        let arguments = self.arguments(role)?;
        let program = Program {
            executable,
            arguments,
        };
        self.processes.set_program(role, program);
        self.processes.start(role)
    }

    /// Checks that no process exited unexpectedly.
    pub fn check(&mut self) -> Result<(), ProcessError> {
        self.processes.check()
    }

    /// Calls `poll` until it succeeds. An error from `poll` names the condition that is not met yet.
    pub async fn wait_until_ready(
        &mut self,
        within: Duration,
        poll: impl AsyncFnMut() -> Result<(), String>,
    ) -> Result<(), ProcessError> {
        self.processes.wait_until_ready(within, poll).await
    }

    /// The last lines of every log.
    pub fn log_tails(&self) -> String {
        let databases = self.databases.values().map(Database::log_tail);
        self.processes.log_tails() + &databases.collect::<String>()
    }

    /// The certificates, if this process uses them.
    fn certificates_for(&self, role: Role) -> Option<&Certificates> {
        self.certificates.as_ref().filter(|_| self.tls[&role] != Tls::Off)
    }

    fn settings(&self, node: u64) -> Table {
        let mut settings = self.tls_settings(node);
        // The voting timeout is long because a killed bank votes only after its restart, which takes seconds
        // on a busy machine.
        let limits = Table::from_iter([("voting_timeout_ms".to_owned(), 30_000.into())]);
        settings.insert("limits".to_owned(), limits.into());
        if let Some(address) = self.metrics_of(Role::Coordinator(node)) {
            settings.insert("metrics_address".to_owned(), address.into());
        }
        settings
    }

    fn tls_settings(&self, node: u64) -> Table {
        let role = Role::Coordinator(node);
        let Some(certificates) = self.certificates_for(role) else {
            return Table::new();
        };
        let mut settings = certificates.settings(node);
        settings.insert("tls".to_owned(), self.tls[&role].to_string().into());
        settings
    }

    fn arguments(&self, role: Role) -> Result<Vec<String>, ProcessError> {
        let (data, listen) = (self.data(role), self.addresses.of(role));
        let coordinators = self.addresses.coordinators();
        Ok(match role {
            Role::Coordinator(node) => {
                let config = NodeConfig {
                    cluster: CLUSTER,
                    node,
                    listen,
                    data: &data,
                    peers: self.addresses.nodes().into_iter().zip(coordinators).collect(),
                    settings: self.settings(node),
                };
                coordinator_arguments(&self.processes.write_config(role, config)?)
            }
            Role::Bank(bank) | Role::AdditionalBankProcess(bank, _) => {
                let mut arguments =
                    participant_arguments("bank", bank.as_str(), listen, &coordinators, &data);
                if let Some(certificates) = self.certificates_for(role) {
                    let folder = certificates.of(bank.participant().as_str());
                    let folder = folder.display().to_string();
                    arguments.extend(["--certificates".to_owned(), folder]);
                }
                if let Some(address) = self.metrics_of(role) {
                    arguments.extend(["--metrics".to_owned(), address]);
                }
                if let Some(database) = self.databases.get(&bank) {
                    arguments.extend([format!("--{}", database.product()), database.url().to_owned()]);
                    if self.share_journals {
                        arguments.push("--shares-journal".to_owned());
                    }
                }
                arguments
            }
        })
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
