//! Classifies the errors of the server: whether a retry may succeed, and whether the server may have executed
//! the statement. A statement that the server does not answer within [`TIMEOUT`] fails, too.

use std::error::Error;
use std::time::Duration;

use mysql_async::{DriverError, IoError, ServerError};
use tokio::time::timeout;
use unanimo_core::{Cause, Reason, causes};
use unanimo_participant::database::{find_reason, log_sql_fault};
use unanimo_participant::shared_journal::UNREGISTERED;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::redact::{mariadb_message, redacted_chain};
use unanimo_sql::unfit_value::{PACKET_LIMIT, exceeds_packet_limit};

/// `XAER_NOTA`.
const UNKNOWN_BRANCH: u16 = 1397;
/// `XAER_RMFAIL`: the branch is not in the state for this statement.
const WRONG_STATE: u16 = 1399;
/// `XAER_RMERR`, with which MySQL refuses `XA RECOVER` to a user without the privilege.
pub(crate) const XA_DENIED: u16 = 1401;
/// A null value in a `not null` column. In the `participant` column of a promise it means that this process
/// has lost its liveness lock, or that the transaction is closed.
const NO_PARTICIPANT: u16 = 1048;
/// The errors after which the server has rolled back the whole transaction: a deadlock, a changed row, too
/// many locks, and with `innodb_rollback_on_timeout` a lock timeout.
pub(crate) const MAY_ROLL_BACK: [u16; 4] = [1213, 1020, 1206, 1205];
/// The table does not exist.
pub(crate) const NO_TABLE: u16 = 1146;
/// There is no such savepoint.
const NO_SAVEPOINT: u16 = 1305;
/// A resource is exhausted: connections (in total or per user), prepared statements, transactions, memory or
/// disk space.
const EXHAUSTED: [u16; 10] = [1040, 1203, 1226, 1461, 1637, 1037, 1038, 1041, 1021, 1114];

const ENDED: &str = "the operation ended its SQL transaction itself (COMMIT, ROLLBACK, or a statement that commits, such as \
                                CREATE TABLE), or continued after a deadlock";

const LEAKED: &str = "the operation has kept its SQL transaction after it returned";

/// Why an operation or a statement failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The branch votes No.
    No {
        reason: Reason,
        /// The code of the server's error, if that is the cause.
        code: Option<u16>,
    },
    /// A statement of the shared journal has found that this process is not alive in a confirmed generation,
    /// or that the transaction is closed.
    Fenced,
    /// The operation ended its SQL transaction.
    Ended,
    /// The operation has returned, but has kept its `Sql`.
    Leaked,
    /// The row or XA branch that stores a promise was removed by hand.
    Lost(String),
    /// The server has no such XA branch, or the connection that prepared it is still open.
    UnknownBranch,
    /// The connection or the server failed.
    Unavailable(BoxError),
}

impl Failure {
    /// Converts an error of a service's operation. An error of the server may be anywhere in the chain of
    /// causes.
    pub(crate) fn of_operation(error: BoxError) -> Self {
        let found = causes(&*error).find_map(|cause| Some((classify(cause)?, cause)));
        let code = found
            .as_ref()
            .and_then(|(_, cause)| cause.downcast_ref::<ServerError>())
            .map(|error| error.code);
        let reason = match found {
            // The driver reports this as a broken connection, but a retry would fail in the same way.
            Some((_, cause)) if exceeds_packet_limit(cause) => Reason::failed(PACKET_LIMIT),
            Some((ErrorClass::Unavailable, _)) => return Self::Unavailable(error),
            Some((ErrorClass::Busy, cause)) => Reason::busy(text(cause)),
            Some((ErrorClass::Violation, cause)) => Reason::new(Cause::Refused, text(cause)),
            Some((ErrorClass::Raised, cause)) => text(cause).into(),
            Some((ErrorClass::Failed, cause)) => Reason::failed(text(cause)),
            None => find_reason(&*error).unwrap_or_else(|| Reason::failed(redacted_chain(&*error))),
        };
        Self::No { reason, code }
    }

    /// Converts an error of this library's own statements, such as those that set and release the guard
    /// savepoint around an operation.
    pub(crate) fn of_guard(error: mysql_async::Error) -> Self {
        match code(&error) {
            Some(NO_SAVEPOINT | WRONG_STATE) => Self::Ended,
            Some(UNKNOWN_BRANCH) => Self::UnknownBranch,
            Some(NO_PARTICIPANT) => Self::Fenced,
            _ => Self::of_operation(error.into()),
        }
    }

    /// Converts an error of statements that include a commit or an `XA PREPARE`.
    pub(crate) fn of_commit(error: mysql_async::Error) -> Self {
        match code(&error) {
            // The server has interrupted the statement, possibly after the commit.
            Some(1317 | 1969) => Self::Unavailable(error.into()),
            _ => Self::of_guard(error),
        }
    }

    /// Whether the server answered with this code.
    pub(crate) fn has_code(&self, code: u16) -> bool {
        matches!(self, Self::No { code: Some(own), .. } if *own == code)
    }

    /// Whether a retry may succeed: another transaction has a lock, or the server lacks a resource.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self, Self::No { reason, .. } if reason.cause() == Cause::Busy)
    }

    /// The reason of a No. Returns an error if the server may still have locks or changes of the branch.
    pub(crate) fn into_reason(self) -> Result<Reason, ResourceError> {
        match self {
            Self::No { reason, .. } => Ok(reason),
            Self::Lost(text) => Ok(Reason::failed(text)),
            Self::Fenced => Ok(Reason::busy(UNREGISTERED)),
            Self::Ended | Self::UnknownBranch => Ok(Reason::failed(format!(
                "{ENDED}; its committed changes are not rolled back"
            ))),
            Self::Leaked => Ok(Reason::failed(LEAKED)),
            Self::Unavailable(error) => Err(ResourceError::unavailable(error)),
        }
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        Self::No { reason, code: None }
    }
}

impl From<Failure> for ResourceError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::No { reason, .. } => Self::unavailable(reason),
            Failure::Fenced => Self::unavailable(UNREGISTERED),
            Failure::Leaked => Self::unavailable(LEAKED),
            Failure::Lost(reason) => Self::promise_lost(reason),
            // A retry would commit the first part of the operation again.
            Failure::Ended | Failure::UnknownBranch => Self::promise_lost(ENDED),
            Failure::Unavailable(error) => Self::unavailable(error),
        }
    }
}

enum ErrorClass {
    /// The data violates a constraint, which is a rule of the service.
    Violation,
    /// `SIGNAL SQLSTATE '45000'`, which is how a trigger or a procedure says `Vote::no`.
    Raised,
    /// A defect, such as a missing column.
    Failed,
    Busy,
    Unavailable,
}

/// Classifies the cause inside an error of the driver. The driver's error itself may be missing from a chain,
/// because wrappers such as `anyhow` and `#[error(transparent)]` forward to its cause.
fn classify(cause: &(dyn Error + 'static)) -> Option<ErrorClass> {
    if let Some(error) = cause.downcast_ref::<ServerError>() {
        return Some(match error.code {
            // Deadlock, a row that has changed since it was read, too many locks.
            1213 | 1020 | 1206 => ErrorClass::Busy,
            // Lock timeout, a statement that took too long or was killed.
            1205 | 1969 | 1317 => ErrorClass::Busy,
            // MySQL's codes for `nowait`, a query that took too long, a deadlock of named locks, and a
            // conflict in group replication.
            3572 | 3024 | 3058 | 3101 => ErrorClass::Busy,
            // A migration has rebuilt a table after the transaction's snapshot, or keeps outdating a prepared
            // statement.
            1412 | 1615 => ErrorClass::Busy,
            code if EXHAUSTED.contains(&code) => ErrorClass::Busy,
            // A forbidden file has the same code as a read-only server.
            1290 if error.message.contains("--secure-file-priv") => ErrorClass::Failed,
            // The server is shutting down, has killed the connection, is read-only, or is partitioned from
            // its Galera cluster, or the result of a commit is unknown.
            1053 | 1927 | 1290 | 1836 | 1047 | 1180 => ErrorClass::Unavailable,
            // MySQL is in offline mode, its replication has failed a commit, or it has closed the idle
            // connection.
            3032 | 3100 | 4031 => ErrorClass::Unavailable,
            // An ambiguous column, and a null in a required one, have the `SQLSTATE` of a violated constraint.
            1052 | 1048 => ErrorClass::Failed,
            // The check option of a view, and MySQL's check constraints, lack it.
            1369 | 3819 => ErrorClass::Violation,
            _ if error.state.starts_with("23") => ErrorClass::Violation,
            _ if error.state == "45000" => ErrorClass::Raised,
            _ => ErrorClass::Failed,
        });
    }
    // Other errors of the driver come from the service's code, such as a value that cannot be converted.
    let is_broken = matches!(
        cause.downcast_ref(),
        Some(
            DriverError::ConnectionClosed
                | DriverError::PacketOutOfOrder
                | DriverError::UnexpectedPacket { .. }
        )
    );
    (is_broken || cause.is::<IoError>()).then_some(ErrorClass::Unavailable)
}

/// Logs an error unless it is routine, as constraint violations and lock conflicts are.
pub(crate) fn log_if_fault(transaction: TransactionId, error: &(dyn Error + 'static)) {
    // Class 42 of `SQLSTATE` covers syntax and privileges.
    if let Some(ServerError { code, message, state }) = causes(error).find_map(|one| one.downcast_ref())
        && (state.starts_with("42") || EXHAUSTED.contains(code))
    {
        log_sql_fault(transaction, &mariadb_message(state, message), &code.to_string());
    }
}

/// The message of an error with its code, and without the data of rows.
fn text(error: &(dyn Error + 'static)) -> String {
    match causes(error).find_map(|one| one.downcast_ref()) {
        Some(ServerError { code, message, state }) => format!("{} ({code})", mariadb_message(state, message)),
        None => redacted_chain(error),
    }
}

/// The code with which the server refused a statement.
pub(crate) fn code(error: &mysql_async::Error) -> Option<u16> {
    match error {
        mysql_async::Error::Server(error) => Some(error.code),
        _ => None,
    }
}

/// Statement timeout, long enough for a wait for the disk. After a timeout the server may still complete the
/// statement.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a statement, or an error after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(statement: impl Future<Output = T>) -> Result<T, ResourceError> {
    timeout(TIMEOUT, statement)
        .await
        .map_err(|_| statement_timed_out())
}

/// Like [`with_timeout`], but also returns the statement's failure as an error.
pub(crate) async fn try_with_timeout<T>(
    statement: impl Future<Output = Result<T, Failure>>,
) -> Result<T, ResourceError> {
    Ok(with_timeout(statement).await??)
}

pub(crate) fn statement_timed_out() -> ResourceError {
    unavailable(format!("the server did not answer within {TIMEOUT:?}"))
}

pub(crate) fn unavailable(error: impl Into<BoxError>) -> ResourceError {
    ResourceError::unavailable(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_prepared_statements_is_a_retryable_failure() {
        let error = mysql_async::Error::Server(ServerError {
            code: 1461,
            message: "Can't create more than max_prepared_stmt_count statements".to_owned(),
            state: "42000".to_owned(),
        });
        assert!(Failure::of_operation(error.into()).is_busy());
    }
}
