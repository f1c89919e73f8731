//! Errors of the processes and of the private servers.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use thiserror::Error;

use crate::NoFreePorts;

/// An error in setting up or controlling the child processes.
#[derive(Debug, Error)]
pub enum ProcessError {
    /// No free ports were found.
    #[error(transparent)]
    NoFreePorts(#[from] NoFreePorts),
    /// A configuration file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file that was to be written.
        path: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// The system cannot start, signal or stop a process.
    #[error("cannot {action} {process}: {source}")]
    System {
        /// The attempted action.
        action: &'static str,
        /// The role of the process.
        process: String,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// A process exited without being killed.
    #[error("{process} exited on its own: {status}")]
    Exited {
        /// The role of the process.
        process: String,
        /// The exit status.
        status: ExitStatus,
    },
    /// A server of the run cannot be killed or restarted.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// A deadline passed.
    #[error("timed out after {within:?}: {what}")]
    TimedOut {
        /// The condition that was not met.
        what: String,
        /// The timeout that expired.
        within: Duration,
    },
}

/// A private server cannot be run.
#[derive(Debug, Error)]
pub enum ServerError {
    /// The server's program is not installed.
    #[error("{program} is not installed in {searched}. Debian's package is {package}")]
    NotInstalled {
        /// The name of the executable that was searched for.
        program: &'static str,
        /// The folders that were searched.
        searched: String,
        /// The package that contains the program.
        package: &'static str,
    },
    /// No free port was found.
    #[error(transparent)]
    NoFreePorts(#[from] NoFreePorts),
    /// PostgreSQL refuses to run as root, and there is no other user for it.
    #[error("PostgreSQL refuses to run as root, and there is neither a user postgres nor a user nobody")]
    NoUser,
    /// The operating system reported an error.
    #[error("cannot {action}: {source}")]
    System {
        /// The attempted action.
        action: String,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// A program of the server failed.
    #[error("{program} failed:\n{output}")]
    Failed {
        /// The name of the executable that failed.
        program: &'static str,
        /// The end of its output.
        output: String,
    },
}
