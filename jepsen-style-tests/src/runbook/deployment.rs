//! The node and bank processes of the runbook drill. Each runs the version that the current step needs.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use bank_transfer::cluster::{BankCluster, NODES, Role, Setup, Tls};
use tokio::time::sleep;
use unanimo_harness::{Certificates, ClusterError, ProcessError};

use super::Problem;
use super::release::Release;

/// Timeout of one step. A command waits up to a minute for a node that does not answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(150);
/// Pause between polls, because each command starts a process that competes with the load for CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The banks' cluster, with nodes that run `unanimo serve`. It dereferences to that cluster.
pub(super) struct Deployment {
    cluster: BankCluster,
    /// The folder with the certificates of all processes, which the operator makes.
    pub(super) certificate_folder: String,
    /// The highest node id so far. Ids are never reused.
    last_id: u64,
}

impl Deployment {
    /// Three nodes and two banks, none of which runs. Data, logs, configurations and certificates will be in
    /// this folder.
    pub(super) fn new(folder: &Path, release: &Release) -> Result<Self, ClusterError> {
        let certificates = folder.join("certificates");
        let setup = Setup {
            tls: Tls::Required,
            ..Setup::new(release.bank())
        };
        Ok(Self {
            certificate_folder: certificates.display().to_string(),
            cluster: BankCluster::new(folder, setup, Certificates::in_folder(certificates))?,
            last_id: NODES,
        })
    }

    /// Adds a node with an id that was never used.
    pub(super) fn new_node(&mut self, address: String) -> Result<u64, ClusterError> {
        self.last_id += 1;
        self.cluster.add_node(self.last_id)?.address = address;
        Ok(self.last_id)
    }

    /// Writes the configuration file of a node, with the present nodes as its peers for good.
    pub(super) fn configure(&mut self, node: u64, joins: bool) -> Result<(), ProcessError> {
        let (mut settings, peers) = (self.node_settings(node), self.peers());
        // An operator who names certificates gets TLS by default.
        settings.remove("tls");
        settings.extend(toml::toml! {
            join = joins
            [raft]
            log_segment_mib = 8
        });
        let setup = self.node_mut(node);
        (setup.settings, setup.peers) = (settings, Some(peers));
        self.configure_node(node).map(drop)
    }

    /// The path of a node's configuration file.
    pub(super) fn config(&self, node: u64) -> String {
        let file = format!("{}.toml", Role::Coordinator(node));
        self.folder().join(file).display().to_string()
    }

    pub(super) fn serve(&mut self, node: u64, release: &Release) -> Result<(), ProcessError> {
        // Unlike a bank, `unanimo serve` does not exit when its parent dies, so `setpriv` sets SIGKILL as its
        // parent-death signal.
        let (setup, unanimo) = (self.node_mut(node), release.unanimo().display().to_string());
        setup.executable = "setpriv".into();
        setup.subcommand = ["--pdeathsig", "KILL", &unanimo, "serve"]
            .map(str::to_owned)
            .to_vec();
        self.start_node(node)
    }

    /// Kills nodes simultaneously, and deletes their data.
    pub(super) fn lose(&mut self, nodes: &[u64]) -> Result<(), ProcessError> {
        let roles: Vec<Role> = nodes.iter().copied().map(Role::Coordinator).collect();
        self.kill_together(&roles)?;
        for role in roles {
            let path = self.data(role);
            fs::remove_dir_all(&path).map_err(|source| ProcessError::Write { path, source })?;
        }
        Ok(())
    }

    /// Waits until a node has exited without being stopped, and returns its log.
    pub(super) async fn until_ended(&mut self, node: u64) -> Result<String, Problem> {
        let role = Role::Coordinator(node);
        self.wait_for_exit(role, TIMEOUT).await?;
        // Marks the exit as expected.
        self.kill(role)?;
        read_log(&self.log(role)).map_err(Problem::from)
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
        self.wait_until_ready(TIMEOUT, throttled).await
    }
}

impl Deref for Deployment {
    type Target = BankCluster;

    fn deref(&self) -> &BankCluster {
        &self.cluster
    }
}

impl DerefMut for Deployment {
    fn deref_mut(&mut self) -> &mut BankCluster {
        &mut self.cluster
    }
}

pub(super) fn read_log(file: &Path) -> Result<String, String> {
    let log = fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    Ok(String::from_utf8_lossy(&log).into_owned())
}
