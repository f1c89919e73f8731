//! Kills the connection of a hold or a decision that times out or is cancelled, for example because the
//! client of a request handler has cancelled its request.
//!
//! The server does not notice a closed socket while it waits for a row lock. Abandoned sessions would keep
//! their locks, and exceed the pool's limit until they use up the server's connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;
use unanimo_core::error_chain;
use unanimo_participant::ResourceError;

use crate::branch::database::Database;
use crate::connections::failure::unavailable;
use crate::connections::session::Session;

/// Runs statements of this session. Kills its connection if they time out, or if this future is dropped.
pub(super) async fn kill_if_cancelled<T>(
    database: &Arc<Database>,
    session: &Session,
    within: Duration,
    statements: impl Future<Output = T>,
) -> Result<T, ResourceError> {
    let mut guard = KillOnDrop {
        database,
        session: Some(session),
    };
    let done = timeout(within, statements).await;
    let done = done.map_err(|_| unavailable(format!("the server did not answer within {within:?}")))?;
    guard.session = None;
    Ok(done)
}

struct KillOnDrop<'a> {
    database: &'a Arc<Database>,
    /// None once the statements have ended.
    session: Option<&'a Session>,
}

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        let (Some(session), Ok(runtime)) = (self.session, Handle::try_current()) else {
            return;
        };
        // After a panic between statements the server notices the closed socket. A kill would occupy a pool
        // slot that other decisions need.
        if std::thread::panicking() && !session.may_be_running() {
            return;
        }
        let (database, connection, permit) = (
            Arc::clone(self.database),
            session.connection_id(),
            session.permit(),
        );
        runtime.spawn(async move {
            // Held until the session has ended, so that the pool bounds these tasks and their connections.
            let _permit = permit;
            if let Err(error) = database.end_connection(connection).await {
                tracing::debug!(
                    connection,
                    error = error_chain(&error),
                    "abandoned session not killed"
                );
            }
        });
    }
}
