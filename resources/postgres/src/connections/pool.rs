//! A participant's connection pools, and what they remember about each session.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::error_codes::has_state;
use unanimo_sql::postgres::target::{ConnectionError, Target};
use unanimo_sql::{BoxError, Dialer};

use super::cache_expiry::CacheExpiry;

/// Finds a session of this run that has waited for a synchronous standby for most of a statement's timeout.
/// Resets the role, because the configured role is not allowed to see the wait events of the login user's
/// sessions.
const FIND_STALLED: &str = "begin; set local role none; select 'stalled' from pg_stat_activity \
                            where wait_event = 'SyncRep' and query_start < now() - interval '20 seconds' \
                            and starts_with(application_name, current_setting('application_name')) limit 1; commit";

const STALLED: &str = "commits are waiting for a synchronous standby: see pg_stat_replication. Start the standby, or remove it from \
                       synchronous_standby_names";

/// A pool of connections of the driver `D`.
pub(crate) struct Pool<D: Driver>(unanimo_sql::Pool<ParticipantDialer<D>>);

/// A connection in use. Dropping it closes the connection.
pub(crate) type Lease<C> = unanimo_sql::Lease<PooledConnection<C>>;

/// A connection, with the state of its session.
pub(crate) struct PooledConnection<C> {
    pub(crate) connection: C,
    /// Whether a pooler may run each of its transactions in another session of the server.
    pub(crate) is_pooled: bool,
    /// The role of its sessions, if it is not the user's default role.
    pub(crate) role: Option<String>,
    /// The `application_name`, if the session has the settings for branches.
    pub(crate) application: Option<String>,
    /// Whether the server has that setting. Known along with `application`.
    pub(crate) has_transaction_timeout: bool,
    /// Names of the statements that the session has prepared.
    pub(crate) statements: Vec<&'static str>,
    pub(crate) caches: CacheExpiry,
}

pub(crate) struct ParticipantDialer<D> {
    driver: Arc<D>,
    target: Target,
    /// Whether its commits may wait for a synchronous standby.
    waits_for_standbys: bool,
}

/// Why no connection was leased.
pub(crate) enum NoConnection {
    /// All connections are in use.
    Busy,
    Failed(ConnectionError),
}

impl<D: Driver> ParticipantDialer<D> {
    fn wrap(&self, connection: D::Connection) -> PooledConnection<D::Connection> {
        PooledConnection {
            connection,
            is_pooled: self.target.is_pooled,
            role: self.target.role.clone(),
            application: None,
            has_transaction_timeout: false,
            statements: Vec::new(),
            caches: CacheExpiry::default(),
        }
    }
}

impl<D: Driver> Dialer for ParticipantDialer<D> {
    type Connection = PooledConnection<D::Connection>;
    type Error = ConnectionError;

    async fn connect(&self) -> Result<Self::Connection, ConnectionError> {
        Ok(self.wrap(self.target.connect(&*self.driver).await?))
    }

    /// Refuses while a synchronous standby is down. A session that waits for a standby outlives its
    /// connection, so retries after timeouts would use up the server's connections. A new primary has no such
    /// sessions, so a failover is not delayed.
    async fn admit_replacement(&self, new: &mut Self::Connection) -> Result<(), ConnectionError> {
        // Skips the check behind a pooler, where replacing a connection is routine: even successful
        // operations discard connections.
        if self.waits_for_standbys
            && !self.target.is_pooled
            && !D::run(&mut new.connection, FIND_STALLED).await?.is_empty()
        {
            return Err(BoxError::from(STALLED).into());
        }
        Ok(())
    }

    fn is_closed(idle: &Self::Connection) -> bool {
        D::is_closed(&idle.connection)
    }

    async fn ping(idle: &mut Self::Connection) -> bool {
        D::run(&mut idle.connection, "select 1").await.is_ok()
    }

    fn is_connection_limit(error: &ConnectionError) -> bool {
        matches!(error, ConnectionError::Server(error) if has_state::<D>(error, &SqlState::TOO_MANY_CONNECTIONS))
    }
}

impl<D: Driver> Pool<D> {
    pub(crate) fn new(driver: D, target: Target, size: usize) -> Self {
        let dialer = ParticipantDialer {
            driver: Arc::new(driver),
            target,
            waits_for_standbys: true,
        };
        Self(unanimo_sql::Pool::new(dialer, size))
    }

    /// Adds a connection that was never leased.
    pub(crate) fn add(&self, connection: D::Connection) {
        self.0.add(self.dialer().wrap(connection));
    }

    /// A pool with its own connections to the same server.
    pub(crate) fn sibling(&self, size: usize) -> Self {
        self.sibling_with(Arc::clone(&self.dialer().driver), size)
    }

    /// Like [`sibling`](Self::sibling), with another driver.
    pub(crate) fn sibling_with<E: Driver>(&self, driver: Arc<E>, size: usize) -> Pool<E> {
        self.new_sibling(driver, size, true)
    }

    /// A sibling that replaces lost connections even while a synchronous standby is down. All commits on it
    /// must be asynchronous.
    pub(crate) fn sibling_ignoring_standbys(&self, size: usize) -> Self {
        self.new_sibling(Arc::clone(&self.dialer().driver), size, false)
    }

    fn new_sibling<E: Driver>(&self, driver: Arc<E>, size: usize, waits_for_standbys: bool) -> Pool<E> {
        let dialer = ParticipantDialer {
            driver,
            target: self.dialer().target.clone(),
            waits_for_standbys,
        };
        Pool(self.0.sibling(dialer, size))
    }

    /// Lets the siblings close this pool's idle connections when the server's connection limit keeps them
    /// from logging in.
    pub(crate) fn with_low_priority(self) -> Self {
        Self(self.0.with_low_priority())
    }

    /// Whether a pooler may run each transaction of a connection in another session of the server.
    pub(crate) fn is_pooled(&self) -> bool {
        self.dialer().target.is_pooled
    }

    /// Waits until fewer than `size` connections are in use, and returns an idle one or opens one.
    pub(crate) async fn take(&self, within: Duration) -> Result<Lease<D::Connection>, NoConnection> {
        let permit = self.permit(Instant::now() + within).await;
        match timeout(within, self.lease(permit.ok_or(NoConnection::Busy)?, within)).await {
            Ok(leased) => leased.map_err(NoConnection::Failed),
            Err(_) => Err(NoConnection::Failed(ConnectionError::TimedOut { within })),
        }
    }
}

impl<D: Driver> Deref for Pool<D> {
    type Target = unanimo_sql::Pool<ParticipantDialer<D>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use unanimo_harness::PostgresServer;

    use super::*;
    use crate::TokioPostgres;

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
