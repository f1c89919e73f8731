//! Ends the SQL transaction of a branch that votes No or `ReadOnly`.

use tokio::time::timeout;
use unanimo_core::Reason;
use unanimo_participant::shared_journal::Promise;
use unanimo_participant::{Preparation, ResourceError};
use unanimo_sql::postgres::driver::Driver;

use super::branches::Call;
use super::session::Session;
use crate::connections::failure::Failure;
use crate::server::{Server, TIMEOUT};

/// Rolls back a refused branch, and returns the reason of its No. After an error the participant has to abort
/// the branch.
pub(crate) async fn refuse<D: Driver>(
    server: &Server,
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Reason, ResourceError> {
    let reason = refused.into_reason()?;
    session.rollback_or_kill(server).await?;
    call.finish(None);
    Ok(reason)
}

/// Rolls back a refused promise, like [`refuse`].
pub(crate) async fn refuse_promise<D: Driver>(
    server: &Server,
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Promise, ResourceError> {
    let reason = refuse(server, refused, session, call).await?;
    Ok(Promise::No { reason })
}

/// Rolls back a branch whose promise record was not written, and closes its connection. The write may have
/// failed because the server is at its connection limit, and idle connections in the operation pool would
/// keep the server at that limit forever.
pub(crate) async fn refuse_unrecorded<D: Driver>(
    reason: Reason,
    mut session: Session<D>,
    call: Call<'_, D>,
) -> Result<Promise, ResourceError> {
    session.run_rollback().await?;
    call.finish(None);
    Ok(Promise::No { reason })
}

/// Rolls back a read-only operation. The outer error is a timeout; the inner one is from
/// [`Session::end_reading`].
pub(crate) async fn end_reading<D: Driver>(
    session: &mut Session<D>,
) -> Result<Result<(), Failure>, ResourceError> {
    let ended = timeout(TIMEOUT, session.end_reading()).await;
    ended.map_err(ResourceError::unavailable)
}

/// The reason of a No for a branch whose SQL transaction is gone when it has to vote.
pub(crate) fn not_open() -> Reason {
    Reason::busy("the branch has no open SQL transaction")
}

/// The vote of a branch that has got no connection.
pub(crate) fn pool_exhausted() -> Preparation {
    Reason::busy("all database connections are in use").into()
}
