//! The processes of a run, each in a group of its own, and their ports.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::net::TcpSocket;
use tokio::process::Child;

use crate::{PATIENCE, Result, poll};

pub(crate) const CLUSTER: &str = "dev";
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
/// The folder of the processes' data, within that of the run.
pub(crate) const DATA: &str = "data";
/// A start may take long: a JVM, or a migration.
const START: Duration = Duration::from_secs(180);

/// A running process. Dropping it kills its group.
pub(crate) struct Process {
    name: String,
    child: Child,
    group: Pid,
    log: PathBuf,
    /// Where the output of this run begins. Earlier runs under the same name precede it.
    log_start: usize,
}

impl Process {
    pub(crate) fn spawn(name: &str, command: Command, folder: &Path) -> Result<Self> {
        let log = folder.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        let log_start = file.metadata()?.len().try_into()?;
        let program = command.get_program().display().to_string();
        let mut command = tokio::process::Command::from(command);
        command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command
            .spawn()
            .map_err(|error| format!("cannot run {program}: {error}"))?;
        let group = Pid::from_raw(child.id().ok_or("the process has no id")?.try_into()?);
        Ok(Self {
            name: name.to_owned(),
            child,
            group,
            log,
            log_start,
        })
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until the check passes, which gets the output so far. Fails at once if the process exits.
    pub(crate) async fn wait_until(&mut self, check: impl AsyncFn(&str) -> Result) -> Result {
        let start = poll(START, async || match self.child.try_wait()? {
            Some(status) => Ok(Err(format!("it has ended with {status}").into())),
            None => check(&self.output()).await.map(Ok),
        });
        start.await.flatten().map_err(|error| {
            let output = self.output();
            let lines: Vec<_> = output.lines().collect();
            let tail = lines[lines.len().saturating_sub(20)..].join("\n");
            format!("the {} does not start: {error}\n{tail}", self.name).into()
        })
    }

    fn output(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Sends the signal to the group, and waits for the process to exit.
    pub(crate) async fn stop(mut self, signal: Signal) -> Result {
        // The group may have ended by itself.
        let _ = killpg(self.group, signal);
        let exit = tokio::time::timeout(PATIENCE, self.child.wait()).await;
        exit.map_err(|_| format!("the {} does not exit after {signal}", self.name))??;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = killpg(self.group, Signal::SIGKILL);
    }
}

/// Returns a command whose cluster is at this address. The user's settings may name a real one, so none of them is passed on.
pub(crate) fn command(program: impl AsRef<OsStr>, coordinator: SocketAddr) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"UNANIMO_"))
    {
        command.env_remove(name);
    }
    command
        .env("UNANIMO_CLUSTER", CLUSTER)
        .env("UNANIMO_COORDINATORS", coordinator.to_string());
    command
}

pub(crate) fn node_command(address: SocketAddr, folder: &Path) -> Command {
    let mut command = command(sibling("unanimo"), address);
    command
        .args(["dev", "--listen", &address.to_string(), "--data"])
        .arg(folder.join(DATA).join("node"));
    command
}

/// Checks the output of a node or an agent.
pub(crate) fn says_ready(output: &str) -> Result {
    ensure!(output.contains("is ready"), "it has not said that it is ready");
    Ok(())
}

/// Returns the program beside this one, or else its bare name, for a search in PATH.
pub(crate) fn sibling(name: &str) -> PathBuf {
    let beside = std::env::current_exe().map(|kit| kit.with_file_name(name));
    beside
        .ok()
        .filter(|path| path.is_file())
        .unwrap_or_else(|| name.into())
}

pub(crate) fn reserve_port() -> Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(ANY_PORT)?;
    Ok(socket)
}

pub(crate) fn free_address() -> Result<SocketAddr> {
    Ok(reserve_port()?.local_addr()?)
}
