//! The node and bank processes of the runbook drill. Each runs the version that the current step needs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bank_transfer::banks::files::BankFiles;
use bank_transfer::checks::collect::read_folders;
use bank_transfer::cluster::observer::Observer;
use bank_transfer::cluster::{APPLICATION, Addresses, CLUSTER, Role, STOP_TIMEOUT};
use reference_bank::BankName;
use tokio::time::sleep;
use unanimo_client::{Client, Credentials};
use unanimo_harness::{
    Certificates, NodeConfig, PortBlock, ProcessError, Processes, Program, StartOptions,
    participant_arguments,
};
use unanimo_transport::{PlainText, TlsConnector};

use super::Problem;
use super::release::Release;

/// Timeout of one step. A command waits up to a minute for a node that does not answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(150);
/// Pause between polls, because each command starts a process that competes with the load for CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The processes, their addresses and their certificates.
pub(super) struct Deployment {
    processes: Processes<Role>,
    addresses: Addresses,
    certificates: Certificates,
    ports: PortBlock,
    assigned_addresses: u16,
    /// The highest node id so far. Ids are never reused.
    last_id: u64,
}

impl Deployment {
    /// A deployment without processes. Data, logs, configurations and certificates will be in this folder.
    pub(super) fn new(folder: &Path) -> Result<Self, ProcessError> {
        let mut deployment = Self {
            processes: Processes::new(folder),
            addresses: Addresses::default(),
            certificates: Certificates::in_folder(certificates_in(folder)),
            ports: PortBlock::claim()?,
            assigned_addresses: 0,
            last_id: 0,
        };
        for bank in BankName::ALL {
            let address = deployment.new_address();
            deployment.addresses.set(Role::Bank(bank), address);
        }
        Ok(deployment)
    }

    pub(super) fn folder(&self) -> &Path {
        self.processes.folder()
    }

    /// The folder with the certificates of all processes.
    pub(super) fn certificates(&self) -> String {
        certificates_in(self.folder()).display().to_string()
    }

    /// The folder with the operator's certificate.
    pub(super) fn operator(&self) -> PathBuf {
        self.certificates.of_operator()
    }

    pub(super) fn new_address(&mut self) -> String {
        self.assigned_addresses += 1;
        self.ports.address(self.assigned_addresses - 1)
    }

    /// Adds a node with an id that was never used.
    pub(super) fn new_node(&mut self, address: String) -> u64 {
        self.last_id += 1;
        self.addresses.set(Role::Coordinator(self.last_id), address);
        self.last_id
    }

    /// The ids of all nodes, including those that have not joined the cluster yet.
    pub(super) fn nodes(&self) -> Vec<u64> {
        self.addresses.nodes()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.addresses.coordinators()
    }

    pub(super) fn address(&self, node: u64) -> &str {
        self.addresses.of(Role::Coordinator(node))
    }

    /// Writes the configuration file of a node, with all nodes as peers.
    pub(super) fn configure(&self, node: u64, joins: bool) -> Result<(), ProcessError> {
        let mut settings = toml::toml! {
            // The voting timeout is long because, on a busy machine, a bank's restart delays its votes.
            [limits]
            voting_timeout_ms = 30000
            [raft]
            log_segment_mib = 8
        };
        settings.extend(self.certificates.settings(node));
        settings.insert("join".to_owned(), joins.into());
        let role = Role::Coordinator(node);
        let config = NodeConfig {
            cluster: CLUSTER,
            node,
            listen: self.address(node),
            data: &self.processes.data(role),
            peers: self.nodes().into_iter().zip(self.addresses()).collect(),
            settings,
        };
        self.processes.write_config(role, config).map(drop)
    }

    pub(super) fn config(&self, node: u64) -> String {
        let file = format!("{}.toml", Role::Coordinator(node));
        self.folder().join(file).display().to_string()
    }

    pub(super) fn start_node(&mut self, node: u64, release: &Release) -> Result<(), ProcessError> {
        let program = Program {
            executable: release.unanimo(),
            arguments: ["serve", "--config", &self.config(node)]
                .map(str::to_owned)
                .to_vec(),
        };
        // Unlike a bank, `unanimo serve` does not exit when its parent dies, so `setpriv` sets SIGKILL as its
        // parent-death signal.
        let options = StartOptions {
            wrapper: ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).to_vec(),
            environment: Vec::new(),
        };
        let role = Role::Coordinator(node);
        self.processes.set_program(role, program);
        self.processes.start_with(role, &options)
    }

    /// Starts a bank with the addresses of the current nodes.
    pub(super) fn start_bank(&mut self, bank: BankName, release: &Release) -> Result<(), ProcessError> {
        let role = Role::Bank(bank);
        let (listen, data) = (self.addresses.of(role), self.processes.data(role));
        let mut arguments = participant_arguments("bank", bank.as_str(), listen, &self.addresses(), &data);
        let certificates = self.certificates.of(bank.participant().as_str());
        arguments.extend(["--certificates".to_owned(), certificates.display().to_string()]);
        let executable = release.bank();
        let program = Program {
            executable,
            arguments,
        };
        self.processes.set_program(role, program);
        self.processes.start(role)
    }

    /// Sends SIGTERM to a process, and waits for its exit.
    pub(super) async fn stop(&mut self, role: Role) -> Result<(), ProcessError> {
        self.processes.stop(role, STOP_TIMEOUT).await
    }

    /// Kills nodes simultaneously, and deletes their data.
    pub(super) fn lose(&mut self, nodes: &[u64]) -> Result<(), ProcessError> {
        let roles: Vec<Role> = nodes.iter().copied().map(Role::Coordinator).collect();
        self.processes.kill_together(&roles)?;
        for role in roles {
            let path = self.processes.data(role);
            fs::remove_dir_all(&path).map_err(|source| ProcessError::Write { path, source })?;
        }
        Ok(())
    }

    /// Waits until a node has exited without being stopped, and returns its log.
    pub(super) async fn until_ended(&mut self, node: u64) -> Result<String, Problem> {
        let role = Role::Coordinator(node);
        self.processes.wait_for_exit(role, TIMEOUT).await?;
        // Marks the exit as expected.
        self.processes.kill(role)?;
        read_log(&self.log(role)).map_err(Problem::from)
    }

    /// Removes a node that is no longer a member. Its id is not used again.
    pub(super) fn forget(&mut self, node: u64) {
        let role = Role::Coordinator(node);
        self.processes.remove(role);
        self.addresses.remove(role);
    }

    /// Calls `poll` until it succeeds. An error from `poll` names the condition that is not met yet. Fails if
    /// a process exits meanwhile.
    pub(super) async fn until<T>(
        &mut self,
        mut poll: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, ProcessError> {
        let throttled = async || {
            let answer = poll().await;
            if answer.is_err() {
                sleep(POLL_INTERVAL).await;
            }
            answer
        };
        self.processes.wait_until_ready(TIMEOUT, throttled).await
    }

    pub(super) fn log(&self, role: Role) -> PathBuf {
        self.processes.log(role)
    }

    pub(super) fn log_tails(&self) -> String {
        self.processes.log_tails()
    }

    /// An observer of the current processes.
    pub(super) fn observer(&self) -> Result<Observer, Problem> {
        let operator = Credentials::open(self.certificates.of_operator())?;
        let connector = TlsConnector::new(operator, PlainText::Refused);
        Ok(Observer::new(&self.addresses, &connector)?)
    }

    /// A client with the addresses of the current nodes.
    pub(super) fn client(&self) -> Result<Client, Problem> {
        let own = Credentials::open(self.certificates.of(APPLICATION))?;
        Ok(Client::connect_with(own, CLUSTER.parse()?, self.addresses())?)
    }

    /// Kills the banks, and reads their files.
    pub(super) async fn read_banks(&mut self) -> Result<BTreeMap<BankName, BankFiles>, Problem> {
        let mut files = BTreeMap::new();
        for bank in BankName::ALL {
            let role = Role::Bank(bank);
            self.processes.kill(role)?;
            files.insert(bank, read_folders(bank, vec![self.processes.data(role)]).await?);
        }
        Ok(files)
    }
}

fn certificates_in(folder: &Path) -> PathBuf {
    folder.join("certificates")
}

pub(super) fn read_log(file: &Path) -> Result<String, String> {
    let log = fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    Ok(String::from_utf8_lossy(&log).into_owned())
}
