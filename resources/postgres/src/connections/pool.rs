//! A bounded connection pool.
//!
//! Only [`Lease::release`] returns a connection to the pool. A lease that is dropped closes its connection, and the server rolls back.
//! Otherwise the next user could get a connection with an open SQL transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::error::SqlState;
use unanimo_participant::database::{IdleConnections, LoginWatch};

use super::cache_expiry::CacheExpiry;
use super::driver::{BoxError, Driver};
use super::failure::has_state;
use super::spare_connections::SpareConnections;
use super::target::{ConnectionError, Target};

/// Finds a session of this run that has waited for a synchronous standby for most of a statement's timeout. Resets the role, because the
/// configured role is not allowed to see the wait events of the login user's sessions.
const FIND_STALLED: &str = "begin; set local role none; select 'stalled' from pg_stat_activity \
                            where wait_event = 'SyncRep' and query_start < now() - interval '20 seconds' \
                            and starts_with(application_name, current_setting('application_name')) limit 1; commit";

const STALLED: &str = "commits are waiting for a synchronous standby: see pg_stat_replication. Start the standby, or remove it from \
                       synchronous_standby_names";

pub(crate) struct Pool<D: Driver> {
    driver: Arc<D>,
    target: Target,
    /// Maximum connections.
    pub(crate) size: usize,
    /// Whether its commits may wait for a synchronous standby.
    waits_for_standbys: bool,
    /// Shared by a pool and its siblings.
    spare: Arc<SpareConnections>,
    /// Whether its siblings may close its idle connections at the server's connection limit.
    is_spare: bool,
    /// The total number of connections opened, including closed ones.
    opened: AtomicUsize,
    logins: LoginWatch,
    permits: Arc<Semaphore>,
    idle: Arc<IdleConnections<IdleConnection<D::Connection>>>,
}

/// A connection in use. Dropping it closes the connection.
pub(crate) struct Lease<C> {
    pub(crate) connection: C,
    /// Whether this is the first lease of the connection.
    pub(crate) is_new: bool,
    /// Whether the connection was idle in the pool, in which case the server may have closed it.
    pub(crate) was_idle: bool,
    /// Whether a pooler may run each of its transactions in another session of the server.
    pub(crate) is_pooled: bool,
    /// The role of its sessions, if it is not the user's default role.
    pub(crate) role: Option<String>,
    /// The `search_path` of its sessions, if it may differ from their default.
    pub(crate) search_path: Option<String>,
    /// The `application_name`, if the session has the settings for branches.
    pub(crate) application: Option<String>,
    /// Names of the statements that the session has prepared.
    pub(crate) statements: Vec<&'static str>,
    pub(crate) caches: CacheExpiry,
    idle: Arc<IdleConnections<IdleConnection<C>>>,
    permit: OwnedSemaphorePermit,
}

/// An idle connection, with the state of its session.
struct IdleConnection<C> {
    connection: C,
    application: Option<String>,
    statements: Vec<&'static str>,
    caches: CacheExpiry,
    /// Whether the connection was never leased.
    is_new: bool,
}

impl<C> IdleConnection<C> {
    fn new(connection: C) -> Self {
        Self {
            connection,
            application: None,
            statements: Vec::new(),
            caches: CacheExpiry::default(),
            is_new: true,
        }
    }
}

/// Why no connection was leased.
pub(crate) enum NoConnection {
    /// All connections are in use.
    Busy,
    Failed(ConnectionError),
}

impl<D: Driver> Pool<D> {
    pub(crate) fn new(driver: D, target: Target, size: usize) -> Self {
        Self::sharing(Arc::new(driver), target, size, Arc::default())
    }

    fn sharing(driver: Arc<D>, target: Target, size: usize, spare: Arc<SpareConnections>) -> Self {
        Self {
            driver,
            target,
            size,
            waits_for_standbys: true,
            spare,
            is_spare: false,
            opened: AtomicUsize::new(0),
            logins: LoginWatch::default(),
            permits: Arc::new(Semaphore::new(size)),
            idle: Arc::default(),
        }
    }

    /// Adds a connection that was never leased.
    pub(crate) fn add(&self, connection: D::Connection) {
        self.opened.fetch_add(1, Ordering::Relaxed);
        self.idle.push(IdleConnection::new(connection));
    }

    /// Opens a connection in advance.
    pub(crate) async fn open(&self) -> Result<(), ConnectionError> {
        let connected = self.target.connect(&*self.driver).await;
        self.add(connected.inspect_err(|error| self.make_room(error))?);
        Ok(())
    }

    /// A pool with its own connections to the same server.
    pub(crate) fn sibling(&self, size: usize) -> Self {
        self.sibling_with(Arc::clone(&self.driver), size)
    }

    /// Like [`sibling`](Self::sibling), with another driver.
    pub(crate) fn sibling_with<E: Driver>(&self, driver: Arc<E>, size: usize) -> Pool<E> {
        Pool::sharing(driver, self.target.clone(), size, Arc::clone(&self.spare))
    }

    /// Lets the siblings close this pool's idle connections when the server's connection limit keeps them from logging in.
    pub(crate) fn with_low_priority(mut self) -> Self {
        self.spare.add(&self.idle);
        self.is_spare = true;
        self
    }

    /// Makes the pool replace lost connections even while a synchronous standby is down. All commits on this pool must be asynchronous.
    pub(crate) fn ignoring_standbys(mut self) -> Self {
        self.waits_for_standbys = false;
        self
    }

    /// Whether a pooler may run each transaction of a connection in another session of the server.
    pub(crate) fn is_pooled(&self) -> bool {
        self.target.is_pooled
    }

    /// Fails if the pool has no connection, and cannot log in.
    pub(crate) async fn check_login(&self) -> Result<(), ConnectionError> {
        let log_in = self.target.connect(&*self.driver);
        let checked = self.logins.check(&self.idle, log_in).await;
        checked.inspect_err(|error| self.make_room(error))
    }

    /// Waits until fewer than `size` connections are in use, and returns an idle one or opens one.
    pub(crate) async fn take(&self, within: Duration) -> Result<Lease<D::Connection>, NoConnection> {
        let permit = self
            .permit(Instant::now() + within)
            .await
            .ok_or(NoConnection::Busy)?;
        match timeout(within, self.lease(permit, within)).await {
            Ok(leased) => leased.map_err(NoConnection::Failed),
            Err(_) => Err(NoConnection::Failed(ConnectionError::TimedOut { within })),
        }
    }

    /// Waits until fewer than `size` connections are in use. None if the deadline passes first.
    pub(crate) async fn permit(&self, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        let acquired = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned()).await;
        acquired.ok()?.ok()
    }

    /// Returns an idle connection or opens one. The caller sets the overall timeout.
    pub(crate) async fn lease(
        &self,
        permit: OwnedSemaphorePermit,
        probe_timeout: Duration,
    ) -> Result<Lease<D::Connection>, ConnectionError> {
        let (taken, was_idle) = match self.take_idle(probe_timeout).await {
            Some(idle) => (idle, true),
            // Boxed, because the future of a login is large, and every statement would copy it.
            None => match Box::pin(self.connect()).await {
                Ok(connection) => (IdleConnection::new(connection), false),
                Err(error) => {
                    let released = self.idle.take_released(probe_timeout, Self::is_closed).await;
                    let released = released.ok_or(error);
                    (released.inspect_err(|error| self.make_room(error))?, true)
                }
            },
        };
        let IdleConnection {
            connection,
            application,
            statements,
            caches,
            is_new,
        } = taken;
        Ok(Lease {
            connection,
            is_new,
            was_idle,
            is_pooled: self.target.is_pooled,
            role: self.target.role.clone(),
            search_path: self.target.search_path.clone(),
            application,
            statements,
            caches,
            idle: Arc::clone(&self.idle),
            permit,
        })
    }

    /// Opens a connection, but refuses to replace a lost one while a synchronous standby is down. A session that waits for a standby
    /// outlives its connection, so retries after timeouts would use up the server's connections. A new primary has no such sessions, so a
    /// failover is not delayed.
    async fn connect(&self) -> Result<D::Connection, ConnectionError> {
        let mut connection = self.logins.record(self.target.connect(&*self.driver)).await?;
        let may_exceed_size = self.opened.fetch_add(1, Ordering::Relaxed) >= self.size;
        // Skips the check behind a pooler, where replacing a connection is routine: even successful operations discard connections.
        if may_exceed_size && self.waits_for_standbys && !self.is_pooled() {
            let stalled = D::run(&mut connection, FIND_STALLED).await?;
            if !stalled.is_empty() {
                return Err(BoxError::from(STALLED).into());
            }
        }
        Ok(connection)
    }

    /// Closes the spare connections if the connection limit has left the caller without a connection. The caller logs in at its next retry,
    /// because the server ends sessions asynchronously.
    fn make_room(&self, error: &ConnectionError) {
        if let ConnectionError::Server(error) = error
            && !self.is_spare
            && has_state::<D>(error, &SqlState::TOO_MANY_CONNECTIONS)
        {
            self.spare.close();
        }
    }

    async fn take_idle(&self, within: Duration) -> Option<IdleConnection<D::Connection>> {
        let probe = |mut idle: IdleConnection<D::Connection>| async move {
            D::run(&mut idle.connection, "select 1").await.ok()?;
            Some(idle)
        };
        let (idle, _) = self.idle.take(within, Self::is_closed, probe).await?;
        Some(idle)
    }

    fn is_closed(idle: &IdleConnection<D::Connection>) -> bool {
        D::is_closed(&idle.connection)
    }
}

impl<C> Lease<C> {
    /// Returns the connection to the pool. It must not have an open transaction.
    pub(crate) fn release(self) {
        self.idle.push(IdleConnection {
            connection: self.connection,
            application: self.application,
            statements: self.statements,
            caches: self.caches,
            is_new: false,
        });
        // Released last, so that the next user finds the connection.
        drop(self.permit);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use local_processes::PostgresServer;

    use super::*;
    use crate::connections::sql::TokioPostgres;

    const TIMEOUT: Duration = Duration::from_secs(120);

    #[tokio::test]
    async fn spare_connections_stay_open_if_a_released_connection_serves_the_caller() {
        let folder = tempfile::tempdir().unwrap();
        let server = PostgresServer::start(&folder.path().join("server"), &[]).unwrap();
        let pool = |url: &str| {
            let target = Target::new(url.parse().unwrap(), None, None);
            Pool::new(TokioPostgres::new(None).unwrap(), target, 1)
        };
        let url = server.url("postgres");
        let mut admin = pool(&url).take(TIMEOUT).await.ok().unwrap();
        let mut run = async |sql: &str| TokioPostgres::run(&mut admin.connection, sql).await.unwrap();
        run("create role limited login").await;
        let operations = pool(&url.replace("postgres@", "limited@")).with_low_priority();
        let decisions = operations.sibling(2);
        // Repeats if the refused login takes so long that the pool does not look for a released connection.
        for _ in 0..20 {
            run("alter role limited connection limit -1").await;
            operations.take(TIMEOUT).await.ok().unwrap().release();
            let in_use = decisions.take(TIMEOUT).await.ok().unwrap();
            run("alter role limited connection limit 0").await;
            let (taken, ()) = tokio::join!(biased; decisions.take(TIMEOUT), async { in_use.release() });
            if taken.is_ok() {
                assert!(
                    operations.take(TIMEOUT).await.is_ok(),
                    "the spare connection is closed"
                );
                return;
            }
        }
        panic!("the released connection was never reused");
    }
}
