//! The deadline of this library's own statements.

use std::time::Duration;

use tokio::time::timeout;
use unanimo_participant::ResourceError;
use unanimo_sql::BoxError;

use super::failure::Failure;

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
