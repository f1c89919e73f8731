//! A private server with its own folder. When this process ends, a guard process ends the server and deletes
//! the folder.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::processes::tree::kill_tree;
use crate::{PortBlock, ServerError};

/// The folder in which Debian installs some servers. It is not in every user's PATH.
const DEBIAN: &str = "/usr/sbin";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The guard's shell script. It reads process ids from a pipe until its parent ends for any reason. Then it
/// signals the listed processes, and deletes the server's folder.
const GUARD: &str = r#"while read -r id; do ids="$ids $id"; done; kill -"$1" $ids
for id in $ids; do while kill -0 "$id" 2>/dev/null; do sleep 0.1; done; done; rm -rf "$2""#;

/// How to start and stop one kind of server, such as PostgreSQL.
pub trait Product: Sized {
    /// The server's program.
    const PROGRAM: &'static str;
    /// Timeout of a start or a stop: a server may have to replay a log on a slow disk.
    const TIMEOUT: Duration = Duration::from_secs(60);
    /// How many lines of the log an error reports.
    const REPORTED_LINES: usize = 20;
    /// The signal for a graceful shutdown.
    const STOP: Signal = Signal::SIGTERM;
    /// The signal that terminates the server when it is dropped or when this process exits.
    const END: Signal = Signal::SIGKILL;

    /// Starts the programs of a server that is not running, and waits until it accepts connections.
    fn launch(server: &mut Server<Self>) -> Result<(), ServerError>;

    /// Frees the resources that a killed server has left outside of its folder. Called when the server is
    /// dropped.
    fn clean_up(_server: &Server<Self>) -> Result<(), ServerError> {
        Ok(())
    }
}

/// A server for this process alone, running or not. Dropping it ends the server and removes its folder,
/// unless [`keep_folder`](Self::keep_folder) was called.
#[derive(Debug)]
pub struct Server<P: Product> {
    pub(crate) product: P,
    folder: PathBuf,
    settings: Vec<(String, String)>,
    running: Option<ServerProcesses>,
    ports: PortBlock,
    keeps_folder: bool,
}

#[derive(Debug)]
struct ServerProcesses {
    guard: Child,
    /// Sends process ids to the guard. The kernel closes the pipe when this process ends.
    guarded: PipeWriter,
    /// The last process is the server itself.
    processes: Vec<Child>,
}

impl<P: Product> Server<P> {
    /// Creates the server's folder, which must not exist.
    pub(crate) fn in_new_folder(folder: &Path, product: P) -> Result<Self, ServerError> {
        let ports = PortBlock::claim()?;
        // Once created, the folder belongs to the server and is deleted with it.
        system("create the server's folder", fs::create_dir(folder))?;
        Ok(Self {
            product,
            folder: folder.to_owned(),
            settings: Vec::new(),
            running: None,
            ports,
            keeps_folder: false,
        })
    }

    /// Adds or changes settings. They take effect at the next start.
    pub fn set(&mut self, settings: &[(&str, &str)]) {
        for (name, value) in settings {
            self.settings.retain(|(other, _)| other != name);
            self.settings.push(((*name).to_owned(), (*value).to_owned()));
        }
    }

    /// Starts a new, stopped or killed server with its data, and waits until it accepts connections. A
    /// running server is killed first.
    pub fn restart(&mut self) -> Result<(), ServerError> {
        self.kill()?;
        P::launch(self)
    }

    /// Shuts the server down gracefully, and waits for its exit.
    pub fn stop(&mut self) -> Result<(), ServerError> {
        self.shut_down(P::STOP)
    }

    /// Kills the server and all its processes, and waits for them to exit. Unlike a power loss, this keeps
    /// unsynced writes, which are in the page cache.
    pub fn kill(&mut self) -> Result<(), ServerError> {
        let Some(mut running) = self.running.take() else {
            return Ok(());
        };
        // The guard is killed first. Otherwise it might later signal other processes that reuse these ids.
        system("kill the server's guard", running.guard.kill())?;
        system("wait for the server's guard", running.guard.wait())?;
        for process in running.processes.iter_mut().rev() {
            system("kill the server", kill_tree(process, P::TIMEOUT))?;
        }
        Ok(())
    }

    /// Keeps the folder with data and log when the server is dropped. If this process is killed, the guard
    /// still deletes the folder.
    pub fn keep_folder(&mut self) {
        self.keeps_folder = true;
    }

    /// The server's process id, unless it was stopped or killed.
    pub fn process(&self) -> Option<u32> {
        Some(self.running.as_ref()?.processes.last()?.id())
    }

    /// The port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.ports.port(0)
    }

    /// The address `host:port`.
    pub fn address(&self) -> String {
        self.ports.address(0)
    }

    /// The server's folder, for further files such as certificates.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The server's log.
    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// The server's port, and the reserved ports for further listeners.
    pub(crate) fn ports(&self) -> &PortBlock {
        &self.ports
    }

    pub(crate) fn settings(&self) -> &[(String, String)] {
        &self.settings
    }

    /// Whether the port at this zero-based index of the block accepts connections.
    pub(crate) fn listens(&self, index: u16) -> bool {
        TcpStream::connect(self.ports.address(index)).is_ok()
    }

    /// Starts a program that ends with the server, and waits until it is ready. The server itself has to be
    /// started last.
    pub(crate) fn spawn(
        &mut self,
        mut command: Command,
        is_ready: impl Fn(&Self) -> bool,
    ) -> Result<(), ServerError> {
        self.log_output(&mut command)?;
        command.stdin(Stdio::null()).process_group(0);
        let running = match &mut self.running {
            Some(running) => running,
            None => self.running.insert(ServerProcesses::start(&self.folder, P::END)?),
        };
        let action = format!("start {}", command.get_program().display());
        let process = system(action, command.spawn())?;
        let sent = writeln!(running.guarded, "{}", process.id());
        running.processes.push(process);
        system("reach the server's guard", sent)?;

        let deadline = Instant::now() + P::TIMEOUT;
        loop {
            let runs = self
                .server()
                .is_some_and(|server| matches!(server.try_wait(), Ok(None)));
            if runs && is_ready(self) {
                return Ok(());
            }
            if !runs || Instant::now() > deadline {
                return Err(self.failed());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Appends the output of a program to the log.
    pub(crate) fn log_output(&self, command: &mut Command) -> Result<(), ServerError> {
        let log = File::options().create(true).append(true).open(self.log());
        let log = system("open the server's log", log)?;
        let stdout = system("open the server's log", log.try_clone())?;
        command.stdout(stdout).stderr(log);
        Ok(())
    }

    /// An error with the end of the server's log, which has the cause.
    pub(crate) fn failed(&self) -> ServerError {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        ServerError::Failed {
            program: P::PROGRAM,
            output: lines[lines.len().saturating_sub(P::REPORTED_LINES)..].join("\n"),
        }
    }

    /// Signals the server repeatedly until it has exited.
    fn shut_down(&mut self, signal: Signal) -> Result<(), ServerError> {
        let deadline = Instant::now() + P::TIMEOUT;
        while let Some(server) = self.server()
            && matches!(server.try_wait(), Ok(None))
        {
            let process = Pid::from_raw(server.id().cast_signed());
            if Instant::now() > deadline {
                return Err(self.failed());
            }
            // Repeated signals have no further effect.
            system("stop the server", kill(process, signal).map_err(Into::into))?;
            thread::sleep(POLL_INTERVAL);
        }
        self.kill()
    }

    fn server(&mut self) -> Option<&mut Child> {
        self.running.as_mut()?.processes.last_mut()
    }
}

impl<P: Product> Drop for Server<P> {
    fn drop(&mut self) {
        if let Err(error) = self.shut_down(P::END) {
            tracing::error!(program = P::PROGRAM, %error, "cannot shut down the server");
        }
        if let Err(error) = P::clean_up(self) {
            tracing::warn!(program = P::PROGRAM, %error, "cannot clean up after the killed server");
        }
        if self.keeps_folder {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            tracing::warn!(folder = %self.folder.display(), %error, "cannot remove the server's data");
        }
    }
}

impl ServerProcesses {
    /// Starts the guard without any process ids.
    fn start(folder: &Path, end: Signal) -> Result<Self, ServerError> {
        let (ids, guarded) = system("start the server's guard", io::pipe())?;
        let guard = Command::new("/bin/sh")
            .args(["-c", GUARD, "guard", &(end as i32).to_string()])
            .arg(folder)
            .stdin(ids)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        Ok(Self {
            guard: system("start the server's guard", guard)?,
            guarded,
            processes: Vec::new(),
        })
    }
}

/// Finds the program of a server: the first complete installation in PATH, or Debian's.
pub(crate) fn find_program(
    program: &'static str,
    package: &'static str,
    is_complete: impl Fn(&Path) -> bool,
) -> Result<PathBuf, ServerError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut programs = std::env::split_paths(&path)
        .chain([PathBuf::from(DEBIAN)])
        .map(|folder| folder.join(program));
    programs
        .find(|program| is_complete(program))
        .ok_or_else(|| ServerError::NotInstalled {
            program,
            searched: format!("PATH or {DEBIAN}"),
            package,
        })
}

/// Runs a program until it exits. After a failure the error contains its output.
pub(crate) fn run(program: &'static str, command: &mut Command) -> Result<(), ServerError> {
    output_of(program, command).map(drop)
}

/// Like [`run`], and returns the program's standard output.
pub(crate) fn output_of(program: &'static str, command: &mut Command) -> Result<String, ServerError> {
    let done = system(format!("run {program}"), command.output())?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    Err(ServerError::Failed {
        program,
        output: String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned(),
    })
}

pub(crate) fn system<T>(action: impl Into<String>, done: io::Result<T>) -> Result<T, ServerError> {
    done.map_err(|source| ServerError::System {
        action: action.into(),
        source,
    })
}
