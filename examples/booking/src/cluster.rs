//! Three coordinators and three services, each a process with a data folder of its own.

use std::fmt;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use unanimo_harness::{PortBlock, ProcessError, Processes, Program, StartOptions, participant_arguments};

use crate::ServiceKind;
use crate::crash::CRASH_AT;

/// The name of the cluster.
pub const CLUSTER: &str = "booking";
/// Coordinator nodes. Three of them tolerate the loss of one.
pub const NODES: u16 = 3;

/// The addresses of all processes.
#[derive(Clone, Debug)]
pub struct Addresses {
    coordinators: Vec<String>,
    services: Vec<String>,
}

impl Addresses {
    fn new(ports: &PortBlock) -> Self {
        let services = ServiceKind::ALL
            .iter()
            .map(|service_kind| NODES + *service_kind as u16);
        Self {
            coordinators: (0..NODES).map(|index| ports.address(index)).collect(),
            services: services.map(|index| ports.address(index)).collect(),
        }
    }

    /// The addresses of the coordinator nodes.
    pub fn coordinators(&self) -> &[String] {
        &self.coordinators
    }

    /// The address of a service.
    pub fn service(&self, service_kind: ServiceKind) -> &str {
        &self.services[service_kind as usize]
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ProcessName {
    Coordinator(u16),
    Service(ServiceKind),
}

impl fmt::Display for ProcessName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::Service(service_kind) => write!(f, "{service_kind}"),
        }
    }
}

/// The processes of a run. Dropping the cluster kills them and waits for their exit.
pub struct Cluster {
    processes: Processes<ProcessName>,
    executable: PathBuf,
    addresses: Addresses,
    // Reserves the ports of processes that are being restarted.
    _ports: PortBlock,
}

impl Cluster {
    /// Starts all processes with their data in this folder. `executable` is this example's program.
    pub fn start(executable: &Path, folder: &Path) -> Result<Self, ProcessError> {
        let ports = PortBlock::claim()?;
        let mut cluster = Self {
            processes: Processes::new(folder),
            executable: executable.to_owned(),
            addresses: Addresses::new(&ports),
            _ports: ports,
        };
        let coordinators = (1..=NODES).map(ProcessName::Coordinator);
        for role in coordinators.chain(ServiceKind::ALL.map(ProcessName::Service)) {
            let arguments = cluster.arguments(role)?;
            let executable = cluster.executable.clone();
            let program = Program {
                executable,
                arguments,
            };
            cluster.processes.set_program(role, program);
            cluster.processes.start_with(role, &crashing_at(None))?;
        }
        Ok(cluster)
    }

    /// The addresses of all processes.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Kills a service and restarts it. If `crash_at` is set, the new process kills itself at that crash
    /// point.
    pub fn restart(&mut self, service_kind: ServiceKind, crash_at: Option<&str>) -> Result<(), ProcessError> {
        let role = ProcessName::Service(service_kind);
        self.processes.kill(role)?;
        self.processes.start_with(role, &crashing_at(crash_at))
    }

    /// Whether a service has exited.
    pub fn has_died(&mut self, service_kind: ServiceKind) -> bool {
        !matches!(
            self.processes.exit_status(ProcessName::Service(service_kind)),
            Ok(None)
        )
    }

    /// Whether SIGKILL ended a service, as at a crash point. An error exit does not count.
    pub fn was_killed(&mut self, service_kind: ServiceKind) -> bool {
        let status = self.processes.exit_status(ProcessName::Service(service_kind));
        matches!(status, Ok(Some(status)) if status.signal() == Some(Signal::SIGKILL as i32))
    }

    /// Calls `poll` until it succeeds. An error from `poll` names the condition that is not met yet.
    pub async fn wait_until_ready(
        &mut self,
        within: Duration,
        poll: impl AsyncFnMut() -> Result<(), String>,
    ) -> Result<(), ProcessError> {
        self.processes.wait_until_ready(within, poll).await
    }

    fn arguments(&self, role: ProcessName) -> Result<Vec<String>, ProcessError> {
        let coordinators = self.addresses.coordinators();
        match role {
            ProcessName::Coordinator(node) => {
                self.processes
                    .coordinator_arguments(role, CLUSTER, node, coordinators)
            }
            ProcessName::Service(service_kind) => {
                let (listen, data) = (self.addresses.service(service_kind), self.processes.data(role));
                Ok(participant_arguments(
                    "service",
                    service_kind.as_str(),
                    listen,
                    coordinators,
                    &data,
                ))
            }
        }
    }
}

/// Start options with this crash point. Sets `CRASH_AT` even if there is none, so that the process does not
/// inherit a value.
fn crashing_at(point: Option<&str>) -> StartOptions {
    StartOptions {
        environment: vec![(CRASH_AT.to_owned(), point.unwrap_or_default().to_owned())],
        ..StartOptions::default()
    }
}
