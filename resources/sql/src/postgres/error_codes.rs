//! Finds the `SQLSTATE` in the errors of drivers.

use tokio_postgres::error::SqlState;
use unanimo_values::causes;

use super::driver::{Cause, Driver};
use crate::BoxError;

/// The errors with which the server ends a session whose transaction was idle, or open, for too long.
pub const TRANSACTION_TIMEOUTS: [&str; 2] = ["25P03", "25P04"];

/// Logs an error that has ended a connection between two statements. A timeout is a warning, because the next
/// statement only reports a closed connection.
pub(super) fn log_loss(error: &tokio_postgres::Error) {
    let is_timeout = error
        .code()
        .is_some_and(|code| TRANSACTION_TIMEOUTS.contains(&code.code()));
    let error = unanimo_values::error_chain(error);
    match is_timeout {
        true => tracing::warn!(
            %error,
            "PostgreSQL rolled back an open transaction; shorten it, or raise transaction_timeout or the idle timeout"
        ),
        false => tracing::debug!(%error, "connection to PostgreSQL lost"),
    }
}

/// Whether the server's error is in the chain of a driver's error, and has this `SQLSTATE`.
pub fn has_state<D: Driver>(error: &BoxError, state: &SqlState) -> bool {
    let cause = causes(&**error).find_map(D::cause);
    matches!(cause, Some(Cause::Server { code, .. }) if code == state.code())
}

/// Whether the server refused a statement with this code.
pub fn has_code(error: &tokio_postgres::Error, code: &SqlState) -> bool {
    error.code() == Some(code)
}

/// Whether the server refused a statement because it is read-only.
pub fn is_read_only(error: &tokio_postgres::Error) -> bool {
    has_code(error, &SqlState::READ_ONLY_SQL_TRANSACTION)
}
