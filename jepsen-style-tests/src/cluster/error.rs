//! Errors of the processes, their servers and their certificates.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use thiserror::Error;
use unanimo_coordinator::OperatorError;
use unanimo_harness::{ProcessError, ServerError};

use super::{ConnectionsError, Member};

/// The error of a statement, from the client library of either product.
pub(super) type QueryError = Box<dyn std::error::Error + Send + Sync>;

/// A failure of the cluster's processes.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// A file or folder cannot be written, or no address is available.
    #[error("cannot use {what}: {source}")]
    Unusable {
        /// The file, folder or address that was needed.
        what: String,
        /// The error that the operating system reported.
        source: io::Error,
    },
    /// A process cannot be started, signalled or waited for.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The database server of a participant fails.
    #[error("operation on the database server of {member} failed: {source}")]
    Database {
        /// The participant that uses the server.
        member: Member,
        /// The error of the operation on the server.
        source: DatabaseError,
    },
    /// The certificates cannot be made or used.
    #[error(transparent)]
    Connections(#[from] ConnectionsError),
    /// A node refused an operator's command.
    #[error(transparent)]
    Operator(#[from] OperatorError),
    /// A process exited unexpectedly.
    #[error("{member} exited on its own: {status}")]
    Ended {
        /// The node or participant that exited.
        member: Member,
        /// The exit code, or the signal that ended it.
        status: ExitStatus,
    },
    /// The wait for a condition timed out.
    #[error("{what} did not happen within {within:?}")]
    TimedOut {
        /// The awaited condition.
        what: String,
        /// The timeout that expired.
        within: Duration,
    },
}

/// A database server cannot be used.
#[derive(Debug, Error)]
pub enum DatabaseError {
    /// The server cannot be run.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The rig cannot occupy the server's connections.
    #[error("cannot occupy the server's connections: {0}")]
    System(#[from] io::Error),
    /// A statement of the administrator failed.
    #[error("an administrator's statement failed: {0}")]
    Query(QueryError),
}
