//! A process of `unanimo serve`: its start, log, signals and exit. The caller writes the configuration.
//!
//! These tests start their nodes themselves, because the clusters of `unanimo-harness` depend on this crate.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use unanimo_harness::eventually;

/// Killed on drop, and prints its log if the test has failed. Declare it before its folder in a struct, so
/// that it is dropped first.
pub(crate) struct NodeProcess {
    child: Child,
    log: PathBuf,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("{}: {log}", self.log.display());
        }
    }
}

impl NodeProcess {
    /// Starts a node that logs to a new file beside its configuration.
    pub(crate) fn start(config: &Path) -> Self {
        Self::start_with(&[], config, |command| command)
    }

    /// As [`start`](Self::start), with a change to the command. A `wrapper` must `exec` its arguments, so
    /// that signals reach the node.
    pub(crate) fn start_with(
        wrapper: &[&str],
        config: &Path,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let words = [wrapper, &[env!("CARGO_BIN_EXE_unanimo"), "serve", "--config"]].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg(config);
        Self::spawn(command, config.with_extension("log"), change)
    }

    /// Starts `unanimo` with other arguments than those of `serve`.
    pub(crate) fn start_program(
        arguments: &[&str],
        log: PathBuf,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command.args(arguments);
        Self::spawn(command, log, change)
    }

    fn spawn(mut command: Command, log: PathBuf, change: impl FnOnce(&mut Command) -> &mut Command) -> Self {
        command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let child = change(&mut command).spawn().unwrap();
        Self { child, log }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for this text and returns the whole log. A background thread writes the log, so it may lag
    /// behind the node's replies.
    pub(crate) async fn until_logged(&self, text: &str) -> String {
        eventually(&format!("the log line {text:?}"), async || {
            Some(self.log()).filter(|log| log.contains(text))
        })
        .await
    }

    /// Sends a signal, such as `-TERM`.
    pub(crate) fn signal(&self, signal: &str) {
        let sent = Command::new("kill")
            .args([signal, &self.id().to_string()])
            .status();
        assert!(sent.unwrap().success());
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.wait();
    }

    /// Blocks until the node exits. Async tests use [`ended`](Self::ended).
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    /// The exit status, if the node has exited.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub(crate) async fn ended(&mut self) -> ExitStatus {
        eventually("the node's exit", async || self.try_wait()).await
    }
}
