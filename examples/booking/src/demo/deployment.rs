//! Three coordinators and the three services, each a process with a data folder of its own.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use nix::sys::signal::Signal;
use unanimo_harness::{
    Cluster, ClusterError, ClusterOptions, Process, ProcessError, Program, StartOptions,
    participant_arguments,
};

use crate::ServiceKind;
use crate::crash::CRASH_AT;

/// The name of the cluster.
pub const CLUSTER: &str = "booking";

/// The processes of a run. Dropping it kills them and waits for their exit.
pub struct Deployment {
    pub(super) cluster: Cluster<Process<ServiceKind>>,
    /// The address of each service.
    pub(super) services: BTreeMap<ServiceKind, String>,
}

impl Deployment {
    /// Starts all processes with their data in this folder. `executable` is this example's program.
    pub fn start(executable: &Path, folder: &Path) -> Result<Self, ClusterError> {
        let options = ClusterOptions::new(CLUSTER, executable);
        let mut cluster = Cluster::launch(folder, options, Process::Coordinator)?;
        let mut services = BTreeMap::new();
        for service_kind in ServiceKind::ALL {
            let (process, listen) = (Process::Service(service_kind), cluster.reserve_address()?);
            let (coordinators, data) = (cluster.coordinators(), cluster.data(process));
            let program = Program {
                executable: executable.to_owned(),
                arguments: participant_arguments(
                    "service",
                    service_kind.as_str(),
                    &listen,
                    &coordinators,
                    &data,
                ),
            };
            cluster.set_program(process, program);
            cluster.start_with(process, &crashing_at(None))?;
            services.insert(service_kind, listen);
        }
        Ok(Self { cluster, services })
    }

    /// Kills a service and restarts it. If `crash_at` is set, the new process kills itself at that crash
    /// point.
    pub fn restart(&mut self, service_kind: ServiceKind, crash_at: Option<&str>) -> Result<(), ProcessError> {
        let process = Process::Service(service_kind);
        self.cluster.kill(process)?;
        self.cluster.start_with(process, &crashing_at(crash_at))
    }

    /// Whether a service has exited.
    pub fn has_died(&mut self, service_kind: ServiceKind) -> bool {
        !matches!(self.cluster.exit_status(Process::Service(service_kind)), Ok(None))
    }

    /// Whether SIGKILL ended a service, as at a crash point. An error exit does not count.
    pub fn was_killed(&mut self, service_kind: ServiceKind) -> bool {
        let status = self.cluster.exit_status(Process::Service(service_kind));
        matches!(status, Ok(Some(status)) if status.signal() == Some(Signal::SIGKILL as i32))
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
