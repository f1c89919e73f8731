//! The processes of one run, by role.
//!
//! A run that kills processes on purpose has to tell its own kills from crashes. [`Processes`] remembers
//! which processes it has killed, and every other exit is an error that ends the next wait.

pub(crate) mod child;
pub(crate) mod event_log;
pub(crate) mod shared_server;
pub(crate) mod tree;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use crate::{PATIENCE, ProcessError, Program, SharedServer, StartOptions};
use child::{ChildProcess, log_tail};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The usual roles of a cluster's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process<S = &'static str> {
    /// A coordinator node, by its id.
    Coordinator(u64),
    /// A service or a server, by its name.
    Service(S),
}

impl<S: Display> Display for Process<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::Service(name) => name.fmt(f),
        }
    }
}

/// Processes with their logs and data in one folder, each named after its role. Dropping the set kills the
/// processes and waits for them to exit.
#[derive(Debug)]
pub struct Processes<R> {
    folder: PathBuf,
    children: BTreeMap<R, ChildProcess>,
    // Dropped last, so that the services end before the servers that they use.
    servers: BTreeMap<R, SharedServer>,
}

impl<R: Copy + Ord + Display> Processes<R> {
    /// An empty set of processes. The folder has to exist.
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            children: BTreeMap::new(),
            servers: BTreeMap::new(),
        }
    }

    /// The folder with all logs and data.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The data folder of a process, which the process creates.
    pub fn data(&self, role: R) -> PathBuf {
        self.folder.join(role.to_string())
    }

    /// The log of a process.
    pub fn log(&self, role: R) -> PathBuf {
        self.folder.join(format!("{role}.log"))
    }

    /// Adds a process, or changes the command of its next start.
    pub fn set_program(&mut self, role: R, program: Program) {
        let log = self.log(role);
        match self.children.get_mut(&role) {
            Some(child) => child.program = program,
            None => drop(self.children.insert(role, ChildProcess::new(program, log))),
        }
    }

    /// Adds a running server, so that faults can hit it, and its log is among the [tails](Self::log_tails).
    /// The other methods know only processes.
    pub fn add_server(&mut self, role: R, server: impl Into<SharedServer>) {
        self.servers.insert(role, server.into());
    }

    /// The server with this role, if there is one.
    pub fn server(&self, role: R) -> Option<SharedServer> {
        self.servers.get(&role).cloned()
    }

    /// Removes a process and kills it if it runs. Its data and log remain.
    pub fn remove(&mut self, role: R) {
        self.children.remove(&role);
    }

    /// Starts a process that is not running, with its existing data.
    pub fn start(&mut self, role: R) -> Result<(), ProcessError> {
        self.start_with(role, &StartOptions::default())
    }

    /// Kills a process if it runs, and starts it again with the same command and its existing data.
    pub fn restart(&mut self, role: R) -> Result<(), ProcessError> {
        self.kill(role)?;
        self.start(role)
    }

    /// Starts a process with options for this run only.
    pub fn start_with(&mut self, role: R, options: &StartOptions) -> Result<(), ProcessError> {
        self.act(role, "start", |child| child.start(options))
    }

    /// The process id. None if the process was not started, or its exit was observed.
    pub fn id(&self, role: R) -> Option<u32> {
        self.children.get(&role).and_then(ChildProcess::id)
    }

    /// Sends SIGKILL and waits for the exit. Does nothing to a process that is not running.
    pub fn kill(&mut self, role: R) -> Result<(), ProcessError> {
        self.act(role, "kill", ChildProcess::kill)
    }

    /// Sends SIGKILL to all these processes, and then waits for their exits. Each has to be running: an
    /// earlier exit is an error.
    pub fn kill_together(&mut self, roles: &[R]) -> Result<(), ProcessError> {
        for &role in roles {
            self.check_one(role)?;
        }
        for &role in roles {
            self.act(role, "kill", |child| child.signal(Signal::SIGKILL))?;
        }
        for &role in roles {
            if let Some(status) = self.act(role, "kill", ChildProcess::kill_running)? {
                return Err(exited(role, status));
            }
        }
        Ok(())
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self, role: R) -> Result<(), ProcessError> {
        self.act(role, "terminate", |child| child.signal(Signal::SIGTERM))
    }

    /// Sends SIGTERM, and waits for the exit, which has to be a success.
    pub async fn stop(&mut self, role: R, within: Duration) -> Result<(), ProcessError> {
        self.terminate(role)?;
        let status = self.wait_for_exit(role, within).await?;
        match status.success() {
            // Marks the process as stopped, so that its exit does not count as unexpected.
            true => self.kill(role),
            false => Err(exited(role, status)),
        }
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self, role: R) -> Result<(), ProcessError> {
        self.act(role, "pause", |child| child.signal(Signal::SIGSTOP))
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, role: R) -> Result<(), ProcessError> {
        self.act(role, "resume", |child| child.signal(Signal::SIGCONT))
    }

    /// The exit status of a process that exited without being killed and was not restarted.
    pub fn exit_status(&mut self, role: R) -> Result<Option<ExitStatus>, ProcessError> {
        self.act(role, "wait for", ChildProcess::exit_status)
    }

    /// All processes that exited without being killed.
    pub fn exited(&mut self) -> Vec<(R, ExitStatus)> {
        let status = |(&role, child): (&R, &mut ChildProcess)| Some((role, child.exit_status().ok()??));
        self.children.iter_mut().filter_map(status).collect()
    }

    /// Fails if a process exited without being killed.
    pub fn check(&mut self) -> Result<(), ProcessError> {
        let roles: Vec<R> = self.children.keys().copied().collect();
        roles.into_iter().try_for_each(|role| self.check_one(role))
    }

    /// Waits for the exit of a terminated process.
    pub async fn wait_for_exit(&mut self, role: R, within: Duration) -> Result<ExitStatus, ProcessError> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.exit_status(role)? {
                return Ok(status);
            }
            if Instant::now() >= deadline {
                let what = format!("{role} has not exited");
                return Err(ProcessError::TimedOut { what, within });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls until `poll` succeeds. The error of `poll` names the missing condition. Fails if a process exits
    /// first.
    pub async fn wait_until_ready<T>(
        &mut self,
        within: Duration,
        mut poll: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, ProcessError> {
        let deadline = Instant::now() + within;
        loop {
            let what = match poll().await {
                Ok(ready) => return Ok(ready),
                Err(missing) => missing,
            };
            self.check()?;
            if Instant::now() >= deadline {
                return Err(ProcessError::TimedOut { what, within });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`wait_until_ready`](Self::wait_until_ready) with [`PATIENCE`], and an error quotes the logs.
    pub async fn wait_until<T>(
        &mut self,
        poll: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, Box<dyn Error + Send + Sync>> {
        let waited = self.wait_until_ready(PATIENCE, poll).await;
        waited.map_err(|error| format!("{error}\n{}", self.log_tails()).into())
    }

    /// The last lines of every log, for the report of a failure.
    pub fn log_tails(&self) -> String {
        let children = self.children.iter().map(|(role, child)| (role, child.log()));
        let servers = self.servers.iter().map(|(role, server)| (role, server.log()));
        let tail = |(role, log): (&R, &Path)| {
            format!("--- {role}: the end of {}\n{}\n", log.display(), log_tail(log))
        };
        children.chain(servers).map(tail).collect()
    }

    fn check_one(&mut self, role: R) -> Result<(), ProcessError> {
        match self.exit_status(role)? {
            Some(status) => Err(exited(role, status)),
            None => Ok(()),
        }
    }

    fn act<T>(
        &mut self,
        role: R,
        action: &'static str,
        act: impl FnOnce(&mut ChildProcess) -> io::Result<T>,
    ) -> Result<T, ProcessError> {
        let child = self.children.get_mut(&role);
        let acted = child.map_or_else(|| Err(io::Error::other("there is no such process")), act);
        acted.map_err(|source| ProcessError::System {
            action,
            process: role.to_string(),
            source,
        })
    }
}

fn exited(role: impl Display, status: ExitStatus) -> ProcessError {
    let process = role.to_string();
    ProcessError::Exited { process, status }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn shell(script: &str) -> Program {
        Program {
            executable: "/bin/sh".into(),
            arguments: ["-c", script].map(str::to_owned).to_vec(),
        }
    }

    fn processes(folder: &Path, scripts: &[(&'static str, &str)]) -> Processes<&'static str> {
        let mut processes = Processes::new(folder);
        for &(role, script) in scripts {
            processes.set_program(role, shell(script));
            processes.start(role).unwrap();
        }
        processes
    }

    async fn never() -> Result<(), String> {
        Err("everything".to_owned())
    }

    #[tokio::test]
    async fn an_exit_ends_the_wait_for_readiness() {
        let folder = tempfile::tempdir().unwrap();
        let mut processes = processes(
            folder.path(),
            &[("running", "cat"), ("broken", "echo no; exit 1")],
        );
        let error = processes.wait_until_ready(TIMEOUT, never).await.unwrap_err();
        assert_eq!(error.to_string(), "broken exited on its own: exit status: 1");
        assert!(processes.log_tails().contains("broken.log\nno\n"));

        processes.remove("broken");
        let error = processes
            .wait_until_ready(Duration::ZERO, never)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "timed out after 0ns: everything");
        let ready = async || Ok(7);
        assert_eq!(processes.wait_until_ready(TIMEOUT, ready).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_terminated_process_exits_and_can_be_restarted() {
        let folder = tempfile::tempdir().unwrap();
        let mut processes = processes(folder.path(), &[("one", "exec sleep 600")]);
        processes.terminate("one").unwrap();
        let status = processes.wait_for_exit("one", TIMEOUT).await.unwrap();
        assert_eq!(status.to_string(), "signal: 15 (SIGTERM)");
        assert_eq!(processes.exited(), [("one", status)]);
        processes.start("one").unwrap();
        processes.check().unwrap();
        assert!(processes.id("one").is_some());
    }

    #[tokio::test]
    async fn stop_requires_a_successful_exit() {
        let folder = tempfile::tempdir().unwrap();
        let graceful = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.01; done";
        let mut processes = processes(
            folder.path(),
            &[("graceful", graceful), ("killed", "exec sleep 600")],
        );
        let log = processes.log("graceful");
        let ready = async || match std::fs::read_to_string(&log) {
            Ok(text) if !text.is_empty() => Ok(()),
            _ => Err("the trap".to_owned()),
        };
        processes.wait_until_ready(TIMEOUT, ready).await.unwrap();
        processes.stop("graceful", TIMEOUT).await.unwrap();
        processes.check().unwrap();
        assert!(processes.stop("killed", TIMEOUT).await.is_err());
    }

    #[tokio::test]
    async fn processes_are_killed_together_if_all_of_them_run() {
        let folder = tempfile::tempdir().unwrap();
        let scripts = [("a", "exec sleep 600"), ("b", "exec sleep 600"), ("c", "exit 0")];
        let mut processes = processes(folder.path(), &scripts);
        processes.wait_for_exit("c", TIMEOUT).await.unwrap();
        assert!(processes.kill_together(&["a", "c"]).is_err());
        assert!(processes.id("a").is_some(), "nothing was killed");
        processes.kill_together(&["a", "b"]).unwrap();
        assert_eq!((processes.id("a"), processes.id("b")), (None, None));
        assert_eq!(
            processes.exited().len(),
            1,
            "killed processes must not count as exited"
        );
    }
}
