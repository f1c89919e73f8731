//! A participant's connection pools. A connection returns to its pool only after its branch has left it,
//! because it is reset then, and on MariaDB a reset after `XA PREPARE` loses the commit.

use std::sync::Arc;

use mysql_async::prelude::Queryable as _;
use tokio::sync::{Mutex, OwnedMutexGuard};
use unanimo_sql::Dialer;
use unanimo_sql::mariadb::baseline::Baseline;
use unanimo_sql::mariadb::checked::CheckedConnection;
use unanimo_sql::mariadb::target::{ConnectionError, Target};

use super::failure::with_timeout;
use crate::flavor::Flavor;
use crate::names::Names;

pub(crate) type Pool = unanimo_sql::Pool<ParticipantDialer>;

/// A connection in use. Dropping it closes the connection.
pub(crate) type Lease = unanimo_sql::Lease<PooledConnection>;

pub(crate) struct ParticipantDialer {
    pub(crate) target: Arc<Target>,
    pub(crate) names: Names,
    /// The statement that sets the session variables of each new connection.
    pub(crate) settings: String,
    /// False for the pool that only carries out decisions and serves the journal.
    pub(crate) runs_operations: bool,
}

/// A connection, with the state of its session.
pub(crate) struct PooledConnection {
    /// Shared with the running operation, which locks it.
    pub(crate) connection: Arc<Mutex<CheckedConnection>>,
    /// The connection id that the server assigned.
    pub(crate) id: u32,
    pub(crate) flavor: Flavor,
    /// The server's version.
    pub(crate) version: (u16, u16, u16),
    pub(crate) baseline: Baseline,
    pub(crate) runs_operations: bool,
    /// The query that takes the connection's named lock, and returns whether it has.
    take_lock: String,
}

impl Dialer for ParticipantDialer {
    type Connection = PooledConnection;
    type Error = ConnectionError;

    async fn connect(&self) -> Result<PooledConnection, ConnectionError> {
        let (connection, baseline, take_lock) = self
            .target
            .connect_named(&self.names.locks(), &self.settings)
            .await?;
        Ok(PooledConnection {
            id: connection.id(),
            flavor: self.names.flavor,
            version: connection.server_version(),
            connection: Arc::new(Mutex::new(CheckedConnection::new(connection))),
            baseline,
            runs_operations: self.runs_operations,
            take_lock,
        })
    }

    async fn ping(idle: &mut PooledConnection) -> bool {
        match idle.connection.lock().await.usable() {
            Ok(connection) => connection.ping().await.is_ok(),
            Err(_) => false,
        }
    }
}

impl PooledConnection {
    /// Whether the connection may return to its pool. If an operation has kept a handle, it closes with the
    /// last handle instead.
    pub(crate) fn is_reusable(&mut self) -> bool {
        Arc::get_mut(&mut self.connection).is_some_and(|connection| connection.get_mut().is_reusable())
    }

    /// Restores the session's baseline in the background. The connection may return to its pool at once: it
    /// stays locked until the reset has ended. After a failed reset its next user finds it unusable, and
    /// takes another one.
    pub(crate) fn start_reset(&self, mut connection: OwnedMutexGuard<CheckedConnection>) {
        let (id, restore) = (
            self.id,
            format!("{}; {}", self.baseline.session(), self.take_lock),
        );
        tokio::spawn(async move {
            let result = with_timeout(connection.reset(&restore)).await;
            if !matches!(result, Ok(Ok(()))) {
                tracing::debug!(connection = id, ?result, "session not reset");
            }
        });
    }

    pub(crate) async fn close(self) {
        if let Some(connection) = Arc::into_inner(self.connection) {
            connection.into_inner().close().await;
        }
    }
}
