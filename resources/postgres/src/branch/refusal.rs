//! Ends the SQL transaction of a branch that votes No or `ReadOnly`.

use tokio::time::timeout;
use unanimo_participant::shared_journal::Promise;
use unanimo_participant::{Preparation, ResourceError};

use super::branches::Call;
use super::session::Session;
use crate::connections::driver::Driver;
use crate::connections::failure::Failure;
use crate::server::{Server, TIMEOUT};

/// Rolls back an operation that was refused before any attempt to prepare or commit it.
pub(crate) async fn refuse_operation<D: Driver>(
    server: &Server,
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Preparation, ResourceError> {
    let reason = into_reason(refused)?;
    session.rollback_or_kill(server).await?;
    call.finish(None);
    Ok(no(reason))
}

/// Rolls back after a refused attempt to prepare or commit. If the rollback fails, the result is an error instead of a No: the refusal may
/// have been the reply to an earlier statement, so the participant has to abort the branch.
pub(crate) async fn refuse<D: Driver>(
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Preparation, ResourceError> {
    let reason = into_reason(refused)?;
    session.rollback().await?;
    call.finish(None);
    Ok(no(reason))
}

fn into_reason(refused: Failure) -> Result<String, ResourceError> {
    match refused {
        Failure::Refused(reason) | Failure::Lost(reason) => Ok(reason),
        Failure::Unavailable(error) => Err(ResourceError::unavailable(error)),
    }
}

/// Rolls back a refused promise, like [`refuse`].
pub(crate) async fn refuse_promise<D: Driver>(
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Promise, ResourceError> {
    match refuse(refused, session, call).await? {
        Preparation::No { reason } => Ok(Promise::No { reason }),
        other => unreachable!("expected a No vote for a refused branch, got {other:?}"),
    }
}

/// Rolls back a branch whose promise record was not written, and closes its connection. The write may have failed because the server is at
/// its connection limit, and idle connections in the operation pool would keep the server at that limit forever.
pub(crate) async fn refuse_unrecorded<D: Driver>(
    reason: String,
    mut session: Session<D>,
    call: Call<'_, D>,
) -> Result<Promise, ResourceError> {
    session.run_rollback().await?;
    call.finish(None);
    Ok(Promise::No { reason })
}

/// Rolls back a read-only operation. The outer error is a timeout; the inner one is from [`Session::end_reading`].
pub(crate) async fn end_reading<D: Driver>(
    session: &mut Session<D>,
) -> Result<Result<(), Failure>, ResourceError> {
    let ended = timeout(TIMEOUT, session.end_reading()).await;
    ended.map_err(ResourceError::unavailable)
}

pub(crate) fn no(reason: String) -> Preparation {
    Preparation::No { reason }
}
