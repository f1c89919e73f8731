//! A child process that does not outlive its parent.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Maximum number of log lines that an error report quotes.
const TAIL_LINES: usize = 20;
const TAIL_BYTES: u64 = 8 * 1024;

/// The command of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// Path of the file to execute.
    pub executable: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<String>,
}

/// Options of a single start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// A command that executes the program, such as `unshare --time`.
    pub wrapper: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// A process, running or not. Dropping it kills the process and waits for its exit.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    pub(crate) program: Program,
    log: PathBuf,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Never started, or killed.
    Stopped,
    Running(Child),
    /// The process exited without being killed.
    Exited(ExitStatus),
}

impl ChildProcess {
    /// A process that is not started yet. Its output is appended to `log`.
    pub(crate) fn new(program: Program, log: PathBuf) -> Self {
        Self {
            program,
            log,
            state: State::Stopped,
        }
    }

    pub(crate) fn start(&mut self, options: &StartOptions) -> io::Result<()> {
        self.exit_status()?;
        if self.id().is_some() {
            return Err(io::Error::other("the process is already running"));
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        let executable = self.program.executable.as_os_str();
        let mut words = options.wrapper.iter().map(AsRef::as_ref).chain([executable]);
        let child = Command::new(words.next().unwrap_or(executable))
            .args(words)
            .args(&self.program.arguments)
            .envs(options.environment.iter().cloned())
            // The kernel closes this pipe when the parent exits, which makes the child exit (see
            // `exit_with_parent`).
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C in a terminal reaches only the parent, which then stops its children itself.
            .process_group(0)
            .spawn()?;
        self.state = State::Running(child);
        Ok(())
    }

    /// Sends SIGKILL and waits for the exit. Does nothing to a process that is not running.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        if let State::Running(mut child) = std::mem::replace(&mut self.state, State::Stopped) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Like [`kill`](Self::kill), but the process must be running, or have received SIGKILL already. Returns
    /// the exit status if the process had already exited for another reason.
    pub(crate) fn kill_running(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = match std::mem::replace(&mut self.state, State::Stopped) {
            State::Stopped => return Err(not_running()),
            State::Exited(status) => status,
            State::Running(mut child) => {
                child.kill()?;
                child.wait()?
            }
        };
        if status.signal() == Some(Signal::SIGKILL as i32) {
            return Ok(None);
        }
        self.state = State::Exited(status);
        Ok(Some(status))
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        let id = self.id().and_then(|id| i32::try_from(id).ok());
        Ok(kill(Pid::from_raw(id.ok_or_else(not_running)?), signal)?)
    }

    /// The process id. None if the process was not started, or its exit was observed.
    pub(crate) fn id(&self) -> Option<u32> {
        match &self.state {
            State::Running(child) => Some(child.id()),
            State::Stopped | State::Exited(_) => None,
        }
    }

    /// The exit status, if the process exited without being killed and was not restarted.
    pub(crate) fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        if let State::Running(child) = &mut self.state
            && let Some(status) = child.try_wait()?
        {
            self.state = State::Exited(status);
        }
        Ok(match self.state {
            State::Exited(status) => Some(status),
            State::Stopped | State::Running(_) => None,
        })
    }

    pub(crate) fn log(&self) -> &Path {
        &self.log
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::error!(log = %self.log.display(), %error, "cannot kill a child process");
        }
    }
}

fn not_running() -> io::Error {
    io::Error::other("the process is not running")
}

/// The last lines of a log.
pub(crate) fn log_tail(log: &Path) -> String {
    let tail = read_tail(log).unwrap_or_else(|error| format!("(unreadable: {error})"));
    let lines: Vec<&str> = tail.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait_until_blocking;

    fn shell(folder: &Path, script: &str) -> ChildProcess {
        let program = Program {
            executable: "/bin/sh".into(),
            arguments: ["-c", script].map(str::to_owned).to_vec(),
        };
        let mut child = ChildProcess::new(program, folder.join("log"));
        child.start(&StartOptions::default()).unwrap();
        child
    }

    /// Waits for the exit but, unlike `exit_status`, does not reap the process.
    fn wait_for_zombie(child: &ChildProcess) {
        let stat = format!("/proc/{}/stat", child.id().unwrap());
        wait_until_blocking("the exit", || {
            std::fs::read_to_string(&stat).unwrap().contains(") Z ")
        });
    }

    #[test]
    fn a_dropped_child_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let mut child = shell(folder.path(), "exec sleep 600");
        let process = format!("/proc/{}", child.id().unwrap());
        assert_eq!(child.exit_status().unwrap(), None);
        assert!(
            child.start(&StartOptions::default()).is_err(),
            "a running child was started again"
        );
        assert!(Path::new(&process).exists());
        drop(child);
        assert!(!Path::new(&process).exists());
    }

    #[test]
    fn a_restarted_child_appends_to_its_log() {
        let folder = tempfile::tempdir().unwrap();
        // `cat` blocks until EOF on its standard input.
        let mut child = shell(folder.path(), "echo started${LIFE}; cat");
        let options = StartOptions {
            wrapper: ["/usr/bin/env", "LIFE=2"].map(str::to_owned).to_vec(),
            environment: Vec::new(),
        };
        for (lines, next) in [(1, Some(options)), (2, None)] {
            wait_until_blocking("the start", || log_tail(child.log()).lines().count() == lines);
            child.kill().unwrap();
            if let Some(options) = next {
                child.start(&options).unwrap();
            }
        }
        assert_eq!(log_tail(child.log()), "started\nstarted2");
    }

    #[test]
    fn a_log_tail_has_the_last_lines() {
        let folder = tempfile::tempdir().unwrap();
        let mut child = shell(folder.path(), "for i in $(seq 30); do echo $i; done; exit 3");
        wait_until_blocking("the exit", || child.exit_status().unwrap().is_some());
        assert_eq!(child.exit_status().unwrap().unwrap().code(), Some(3));
        let tail = log_tail(child.log());
        let lines: Vec<&str> = tail.lines().collect();
        assert_eq!((lines.len(), lines[0], lines[19]), (20, "11", "30"));
    }

    #[test]
    fn a_kill_reports_a_process_that_had_exited() {
        let folder = tempfile::tempdir().unwrap();
        let mut running = shell(folder.path(), "exec sleep 60");
        assert_eq!(running.kill_running().unwrap(), None);
        assert_eq!(running.exit_status().unwrap(), None);
        assert!(running.kill_running().is_err(), "the child was already killed");

        let mut killed = shell(folder.path(), "kill -9 $$");
        wait_for_zombie(&killed);
        assert_eq!(
            killed.kill_running().unwrap(),
            None,
            "an external SIGKILL counts as a kill"
        );
        assert_eq!(killed.exit_status().unwrap(), None);

        let mut exited = shell(folder.path(), "exit 3");
        wait_for_zombie(&exited);
        let status = exited.kill_running().unwrap().unwrap();
        assert_eq!(status.code(), Some(3));
        assert_eq!(exited.exit_status().unwrap(), Some(status));
        exited.kill().unwrap();
        assert_eq!(exited.exit_status().unwrap(), None);
    }
}
