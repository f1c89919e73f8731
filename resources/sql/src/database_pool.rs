//! A [`Pool`] of connections to a service's [`Database`], whatever its driver.

use std::time::Duration;

use thiserror::Error;
use tokio::time::Instant;

use crate::check::ServerCheck;
use crate::database::{Connection, Database, Row, with_timeout};
use crate::pool::{Dialer, Lease, Pool};
use crate::schema::Schema;
use crate::sql::{BoxError, Dialect, Sql as _, Value};
use crate::statement::Statement;

/// Timeout for a few statements, including the wait for a connection.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the wait for a connection. Callers have shorter timeouts of their own.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// A first statement for sessions on MariaDB. With its default isolation level a locking read or a delete
/// locks the gaps between rows, and transactions that insert into them would wait or deadlock.
pub const READ_COMMITTED: &str = "set session transaction isolation level read committed";

/// A first statement for sessions on PostgreSQL. Serializable reads would fail at the rows of branches in
/// doubt, and abort the service's transactions.
pub const POSTGRES_READ_COMMITTED: &str = "set default_transaction_isolation = 'read committed'";

/// Returns a row for each session of this user and database that has waited for a synchronous standby for
/// more than a second.
const SELECT_STALLED: &str = "select from pg_stat_activity where wait_event = 'SyncRep' and usename = session_user \
                              and datname = current_database() and query_start < now() - interval '1 second'";

/// A connection pool, whose limit includes connections in use.
pub struct DatabasePool<D: Database>(Pool<DatabaseDialer<D>>);

/// A connection in use. Dropping it closes it, and the server rolls back.
pub type DatabaseLease<C> = Lease<PooledSession<C>>;

/// A connection of a [`DatabasePool`].
pub struct PooledSession<C> {
    /// The connection, for the exclusive use of the lease holder.
    pub connection: C,
}

struct DatabaseDialer<D> {
    database: D,
    /// The first statement of each session on MariaDB.
    mariadb: &'static str,
    /// Whether the pool overrides PostgreSQL's default isolation level. A pool that runs a service's
    /// transactions must not.
    is_read_committed: bool,
    /// Maximum connections.
    size: usize,
    check: ServerCheck,
}

/// The error of a driver's login.
#[derive(Debug, Error)]
#[error(transparent)]
pub(crate) struct LoginError(#[from] pub(crate) BoxError);

impl<D: Database> Dialer for DatabaseDialer<D> {
    type Connection = PooledSession<D::Connection>;
    type Error = LoginError;

    async fn connect(&self) -> Result<Self::Connection, LoginError> {
        let mut connection = self.database.connect().await?;
        if connection.dialect() == Dialect::MariaDb {
            connection.execute(self.mariadb, &[]).await?;
        } else if self.is_read_committed && connection.owns_session() {
            connection.execute(POSTGRES_READ_COMMITTED, &[]).await?;
        }
        self.check.run(&mut connection).await?;
        Ok(PooledSession { connection })
    }

    async fn admit_replacement(&self, new: &mut Self::Connection) -> Result<(), LoginError> {
        Ok(check_standbys(&mut new.connection, self.size).await?)
    }

    async fn ping(idle: &mut Self::Connection) -> bool {
        idle.connection.execute("select 1", &[]).await.is_ok()
    }
}

impl<D: Database> DatabasePool<D> {
    /// A pool of at most `size` connections. On MariaDB each session begins with the statement `mariadb`.
    pub fn new(database: D, size: usize, mariadb: &'static str) -> Self {
        Self::with_isolation(database, size, mariadb, false, &[])
    }

    /// A pool for this library's own statements. Its sessions default to read committed, except PostgreSQL
    /// sessions behind a pooler, which may share them with the service. It opens no connection while one of
    /// `tables` is unfit for use.
    pub fn read_committed(database: D, size: usize, tables: &'static [&'static Schema]) -> Self {
        Self::with_isolation(database, size, READ_COMMITTED, true, tables)
    }

    fn with_isolation(
        database: D,
        size: usize,
        mariadb: &'static str,
        is_read_committed: bool,
        tables: &'static [&'static Schema],
    ) -> Self {
        let dialer = DatabaseDialer {
            database,
            mariadb,
            is_read_committed,
            size,
            check: ServerCheck::with_tables(tables),
        };
        Self(Pool::new(dialer, size))
    }

    /// Waits until fewer than `size` connections are in use, and returns an idle one or opens one.
    ///
    /// # Errors
    ///
    /// The server cannot be reached or refuses the connection, could lose commits, its synchronous standby is
    /// down, or all connections stay in use.
    pub async fn take(&self) -> Result<DatabaseLease<D::Connection>, BoxError> {
        let permit = self.0.permit(Instant::now() + MAX_WAIT).await;
        let lease = self
            .0
            .lease(permit.ok_or("all connections are in use")?, TIMEOUT)
            .await;
        lease.map_err(|LoginError(error)| error)
    }

    /// Whether a statement on this connection needs an explicit transaction to run at read committed.
    fn needs_transaction(&self, connection: &D::Connection) -> bool {
        self.0.dialer().is_read_committed
            && connection.dialect() == Dialect::Postgres
            && !connection.owns_session()
    }

    /// Takes a connection for statements that must run at read committed, but need not share a transaction.
    /// Return it with [`finish`](Self::finish).
    pub async fn start(&self) -> Result<DatabaseLease<D::Connection>, BoxError> {
        let mut lease = self.take().await?;
        if self.needs_transaction(&lease.connection) {
            begin_read_committed(&mut lease.connection).await?;
        }
        Ok(lease)
    }

    /// Commits the transaction that [`start`](Self::start) may have begun, and returns the connection to the
    /// pool.
    pub async fn finish(&self, mut lease: DatabaseLease<D::Connection>) -> Result<(), BoxError> {
        if self.needs_transaction(&lease.connection) {
            lease.connection.commit().await?;
        }
        lease.release();
        Ok(())
    }

    /// Runs a query in its own transaction.
    pub async fn query(&self, query: &'static Statement, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        with_default_timeout(async {
            let mut lease = self.start().await?;
            let query = query.text(lease.connection.dialect());
            let rows = lease.connection.query(query, values).await?;
            self.finish(lease).await?;
            Ok(rows)
        })
        .await
    }

    /// As [`query`](Self::query), but always in one round trip, possibly at the server's default isolation
    /// level. Only for tables that a service's transactions do not write.
    pub async fn query_directly(
        &self,
        query: &'static Statement,
        values: &[Value<'_>],
    ) -> Result<Vec<Row>, BoxError> {
        with_default_timeout(async {
            let mut lease = self.take().await?;
            let query = query.text(lease.connection.dialect());
            let rows = lease.connection.query(query, values).await?;
            lease.release();
            Ok(rows)
        })
        .await
    }

    /// Runs a statement in its own transaction, and returns the number of changed rows.
    pub async fn execute(
        &self,
        statement: &'static Statement,
        values: &[Value<'_>],
    ) -> Result<u64, BoxError> {
        with_default_timeout(async {
            let mut lease = self.start().await?;
            let statement = statement.text(lease.connection.dialect());
            let changed = lease.connection.execute(statement, values).await?;
            self.finish(lease).await?;
            Ok(changed)
        })
        .await
    }
}

/// Fails while at least `size` commits wait for a synchronous standby. The session of such a commit outlives
/// its connection, so abandoned calls would use up PostgreSQL's connections.
pub(crate) async fn check_standbys(connection: &mut impl Connection, size: usize) -> Result<(), BoxError> {
    if connection.dialect() != Dialect::Postgres {
        return Ok(());
    }
    connection.begin().await?;
    // Switches to the login user, because the current role may be unable to see the wait events of that
    // user's sessions.
    connection.execute("set local role none", &[]).await?;
    // Ignores an error, because an administrator may have revoked access to `pg_stat_activity`.
    let stalled = connection.execute(SELECT_STALLED, &[]).await.unwrap_or_default();
    connection.rollback().await?;
    if stalled < size as u64 {
        return Ok(());
    }
    Err(format!(
        "{stalled} commits are waiting for a synchronous standby: see pg_stat_replication. Start the standby, or remove it from \
         synchronous_standby_names"
    )
    .into())
}

/// Begins a transaction in which each statement sees what the previous owner of a lock has committed,
/// whatever the database's default isolation level. On MariaDB the session has to begin with
/// [`READ_COMMITTED`]. For use within [`with_default_timeout`].
pub async fn begin_read_committed(sql: &mut impl Connection) -> Result<(), BoxError> {
    sql.begin().await?;
    if sql.dialect() == Dialect::Postgres {
        sql.execute("set transaction isolation level read committed", &[])
            .await?;
    }
    limit_server_waits(sql, TIMEOUT).await
}

/// Makes PostgreSQL roll back the open transaction once it has been idle for this long. TCP keepalive does
/// not detect a paused process, and a service's own driver may not enable it. Does nothing on MariaDB, where
/// the timeout is a setting of the session.
///
/// Also sets a lock timeout if there is none. Without a client check the server keeps waiting for a lock
/// after the caller has closed the connection, so each retry would leave another session behind.
pub async fn limit_server_waits(sql: &mut impl Connection, timeout: Duration) -> Result<(), BoxError> {
    if sql.dialect() == Dialect::Postgres {
        let milliseconds = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).to_string();
        let set = "select set_config('idle_in_transaction_session_timeout', $1, true), \
                   set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), $1), true)";
        sql.execute(set, &[Value::Text(&milliseconds)]).await?;
    }
    Ok(())
}

/// Runs a few statements with a timeout.
///
/// # Errors
///
/// The error of `work`, or a timeout after 30 seconds.
pub async fn with_default_timeout<T>(work: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    with_timeout(TIMEOUT, work).await
}
