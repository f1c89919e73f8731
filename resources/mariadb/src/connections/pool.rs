//! A bounded connection pool.
//!
//! Only [`Lease::release`] returns a connection to the pool. A lease that is dropped closes its connection. Unlike the driver's own pool,
//! this pool never resets connections, because a reset after `XA PREPARE` loses the commit.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use unanimo_participant::database::{IdleConnections, LoginWatch};

use super::checked::CheckedConnection;
use super::connection::{ConnectionError, Target};
use crate::flavor::Flavor;
use crate::names::Names;

/// A connection that was idle for less than this is assumed to be open, without a check. Servers keep idle connections for at least a
/// second.
const MAX_UNCHECKED_IDLE: Duration = Duration::from_millis(500);

pub(crate) struct Pool {
    pub(crate) target: Arc<Target>,
    pub(crate) names: Names,
    /// The statement that sets the session variables of each new connection.
    pub(crate) settings: String,
    logins: LoginWatch,
    permits: Arc<Semaphore>,
    idle: Arc<IdleConnections<IdleConnection>>,
}

struct IdleConnection {
    connection: Conn,
    /// Whether the next SQL transaction was begun in advance.
    has_begun: bool,
}

/// A connection in use. Dropping it closes the connection.
pub(crate) struct Lease {
    /// Shared with the running operation, which locks it.
    pub(crate) connection: Arc<Mutex<CheckedConnection>>,
    /// The connection id that the server assigned.
    pub(crate) id: u32,
    pub(crate) flavor: Flavor,
    /// The server's version.
    pub(crate) version: (u16, u16, u16),
    /// Whether the connection was opened for this lease. The server may have closed a reused connection while it was idle.
    pub(crate) is_new: bool,
    /// Whether the next SQL transaction was begun in advance, and its guard savepoint is set.
    pub(crate) has_begun: bool,
    idle: Arc<IdleConnections<IdleConnection>>,
    /// The connection counts towards the size of the pool while a clone exists.
    pub(super) permit: Arc<OwnedSemaphorePermit>,
}

impl Pool {
    pub(crate) fn new(target: Arc<Target>, names: Names, settings: String, size: usize) -> Self {
        Self {
            target,
            names,
            settings,
            logins: LoginWatch::default(),
            permits: Arc::new(Semaphore::new(size)),
            idle: Arc::default(),
        }
    }

    /// Waits until fewer than `size` connections are in use. None if the deadline passes first.
    pub(crate) async fn permit(&self, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        let acquired = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned()).await;
        acquired.ok()?.ok()
    }

    /// Returns an idle connection or opens one.
    pub(crate) async fn lease(
        &self,
        permit: OwnedSemaphorePermit,
        probe_timeout: Duration,
    ) -> Result<Lease, ConnectionError> {
        let probe = |mut idle: IdleConnection| async move {
            idle.connection.ping().await.ok()?;
            Some(idle)
        };
        let idle = self.idle.take(probe_timeout, |_| false, probe).await;
        let (connection, is_new, has_begun) = match idle {
            Some((idle, time)) => (
                idle.connection,
                false,
                idle.has_begun && time < MAX_UNCHECKED_IDLE,
            ),
            // Boxed, because the future of a login is large, and every statement would copy it.
            None => match Box::pin(self.logins.record(self.connect())).await {
                Ok(connection) => (connection, true, false),
                // The caller may free the server's connections by closing idle ones of other pools.
                Err(error) if error.is_connection_limit() => return Err(error),
                Err(error) => {
                    let released = self.idle.take_released(probe_timeout, |_| false).await;
                    (released.ok_or(error)?.connection, false, false)
                }
            },
        };
        Ok(Lease {
            id: connection.id(),
            flavor: self.names.flavor,
            version: connection.server_version(),
            connection: Arc::new(Mutex::new(CheckedConnection::new(connection))),
            is_new,
            has_begun,
            idle: Arc::clone(&self.idle),
            permit: Arc::new(permit),
        })
    }

    async fn connect(&self) -> Result<Conn, ConnectionError> {
        self.target.connect_named(&self.names, &self.settings).await
    }

    /// Fails if the pool has no connection, and cannot log in.
    pub(crate) async fn check_login(&self) -> Result<(), ConnectionError> {
        self.logins.check(&self.idle, self.connect()).await
    }

    pub(crate) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Closes the idle connections.
    pub(crate) fn clear(&self) {
        self.idle.clear();
    }

    /// Whether the pool's size limit is the only reason that it cannot open another connection. After a failed login, closing a connection
    /// would not help.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.permits.available_permits() == 0 && !self.logins.has_failed()
    }
}

impl Lease {
    /// Returns the connection to the pool. The connection must have no open transaction, except one that was begun in advance. If an
    /// operation has kept a handle, the connection is not reused, and closes with the last handle.
    pub(crate) fn release(self) {
        let connection = Arc::into_inner(self.connection).map(Mutex::into_inner);
        if let Some(connection) = connection.and_then(CheckedConnection::into_reusable) {
            self.idle.push(IdleConnection {
                connection,
                has_begun: self.has_begun,
            });
        }
        // The permit is released last, so that the next caller finds the connection in the idle list.
        drop(self.permit);
    }

    pub(crate) async fn close(self) {
        if let Some(connection) = Arc::into_inner(self.connection) {
            connection.into_inner().close().await;
        }
    }
}
