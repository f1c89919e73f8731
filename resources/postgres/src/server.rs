//! The participant's own statements: commits, aborts and recovery. They have their own connections, because
//! all connections of operations may wait for locks that only a commit or an abort releases.

use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Row, SimpleQueryRow};
use unanimo_core::error_chain;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::connection::{Rows, column};
use unanimo_sql::postgres::driver::{Cause, Driver as _};
use unanimo_sql::postgres::error_codes::{has_code, is_read_only};
use unanimo_sql::postgres::quoting::literal;
use unanimo_sql::postgres::sql::{Sql, TokioPostgres};
use unanimo_sql::postgres::target::ConnectionError;

use crate::branch::settings::{Scope, lift_transaction_timeout};
use crate::connections::pool::{Lease, NoConnection, Pool};
use crate::marks;
use crate::names::{Incarnation, Names};
use crate::promise::age_seconds;
use crate::row_key::use_index;

/// Timeout of a statement. It is long, because a commit waits for the disk and the synchronous standbys.
/// After a timeout the server may still complete the statement, so the next attempt has to look for its
/// effect.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A prepared transaction of this participant at the server.
pub(crate) struct PreparedTransaction {
    pub(crate) transaction: TransactionId,
    pub(crate) incarnation: Incarnation,
    pub(crate) age: Duration,
}

/// A promise of either kind that waits for its decision.
pub(crate) struct OpenPromise {
    pub(crate) transaction: TransactionId,
    pub(crate) age: Duration,
    pub(crate) is_from_this_run: bool,
}

pub(crate) struct Server {
    pub(crate) names: Names,
    /// Used only through [`take`](Self::take), which changes the settings of the connections.
    pool: Pool<TokioPostgres>,
    /// The connection for [`query`](Self::query).
    for_records: Pool<TokioPostgres>,
    /// The connections for [`look_up`](Self::look_up).
    for_lookups: Pool<TokioPostgres>,
    /// The connection for [`send_heartbeat`](Self::send_heartbeat) and [`fence`](Self::fence).
    for_heartbeats: Pool<TokioPostgres>,
}

/// Maximum rows that one statement deletes or returns, so that it does not delay concurrent promises for
/// long.
pub(crate) const BATCH: usize = 10_000;

pub(crate) const READ_ONLY: &str =
    "the server is a standby or a demoted primary, or default_transaction_read_only is on";

const LOOKUP_CONNECTIONS: usize = 4;

const FROM_SESSIONS: &str = "from pg_stat_activity where datname = current_database()";

/// The server's reply to a statement.
type QueryResult = Result<Vec<SimpleQueryRow>, tokio_postgres::Error>;

impl Server {
    pub(crate) fn new(names: Names, pool: Pool<TokioPostgres>) -> Self {
        let (for_records, for_heartbeats) = (pool.sibling(1), pool.sibling_ignoring_standbys(1));
        Self {
            names,
            for_lookups: pool.sibling(LOOKUP_CONNECTIONS),
            pool,
            for_records,
            for_heartbeats,
        }
    }

    /// The size of the pool for decisions and lookups.
    pub(crate) fn connections(&self) -> usize {
        self.pool.size()
    }

    /// Opens the connection for records in advance, because operations may take the server's last free
    /// connections.
    pub(crate) async fn connect_for_records(&self) -> Result<(), ConnectionError> {
        self.for_records.open().await
    }

    /// See [`Pool::check_login`].
    pub(crate) async fn check_logins(&self) -> Result<(), ConnectionError> {
        self.pool.check_login().await?;
        self.for_records.check_login().await
    }

    /// Commits a prepared transaction. False if it does not exist.
    pub(crate) async fn commit(
        &self,
        transaction: TransactionId,
        incarnation: Incarnation,
    ) -> Result<bool, ResourceError> {
        self.end("commit", &self.names.prepared(transaction, incarnation))
            .await
    }

    /// Rolls back every prepared transaction of this participant for `transaction`. False if there was none.
    pub(crate) async fn roll_back(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let prefix = format!("{}{transaction}/", self.names.prefix());
        let mut was_prepared = false;
        for row in &self.list_prepared(&prefix).await? {
            was_prepared |= self.end("rollback", column(Some(row), 0)).await?;
        }
        Ok(was_prepared)
    }

    async fn end(&self, verb: &str, prepared: &str) -> Result<bool, ResourceError> {
        let statement = format!("{verb} prepared {}", literal(prepared));
        // The server refuses this statement beside any other, so it runs without the check of `execute_on`.
        let lease = Self::take(&self.pool).await?;
        let ending = lease.connection.connection.client.batch_execute(&statement);
        let ended = timeout(TIMEOUT, ending).await.map_err(no_answer)?;
        if !ended.as_ref().is_err_and(is_read_only) {
            lease.release();
        }
        match ended {
            Ok(()) => Ok(true),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_OBJECT) => Ok(false),
            Err(error) if has_code(&error, &SqlState::INSUFFICIENT_PRIVILEGE) => {
                let remedy = "only the role that prepared a transaction, or a superuser, may end it. If the database user changes, set \
                              PostgresOptions::role to a permanent role, and grant it to each user";
                Err(ResourceError::unavailable(format!(
                    "{verb} of {prepared}: {}: {remedy}",
                    error_chain(&error)
                )))
            }
            Err(error) => Err(ResourceError::unavailable(error)),
        }
    }

    /// Whether the transaction's effects are committed.
    pub(crate) async fn has_mark(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let found = self.rows(&marks::find(&self.names, transaction)).await?;
        Ok(!found.is_empty())
    }

    /// Like [`has_mark`](Self::has_mark), but waits until the commit is as durable as the server's settings
    /// require.
    pub(crate) async fn rewrite_mark(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let found = self.rows(&marks::rewrite(&self.names, transaction)).await?;
        Ok(!found.is_empty())
    }

    /// Waits until all earlier commits and rollbacks are durable. An abort that finds no promise needs this,
    /// because an earlier attempt may have been interrupted while it waited for the synchronous standbys. A
    /// failover would then make the promise reappear. Only a shared journal recovers from that, because the
    /// promise's record reappears with it.
    pub(crate) async fn flush(&self) -> Result<(), ResourceError> {
        self.rows(&marks::barrier()).await.map(drop)
    }

    /// All prepared transactions of this participant.
    pub(crate) async fn prepared(&self) -> Result<Vec<PreparedTransaction>, ResourceError> {
        let rows = self.list_prepared(&self.names.prefix()).await?;
        let read = |row: &SimpleQueryRow| {
            let (transaction, incarnation) = self.names.parse(column(Some(row), 0))?;
            let age = column(Some(row), 1).parse().ok()?;
            let age = Duration::try_from_secs_f64(age).ok()?;
            Some(PreparedTransaction {
                transaction,
                incarnation,
                age,
            })
        };
        Ok(rows.iter().filter_map(read).collect())
    }

    /// The identifier and the age in seconds of each prepared transaction whose identifier has this prefix.
    pub(crate) async fn list_prepared(&self, prefix: &str) -> Result<Vec<SimpleQueryRow>, ResourceError> {
        // Avoids `LIKE`, because an underscore in a name would be a wildcard.
        let list = format!(
            "select gid, {} from pg_prepared_xacts \
             where database = current_database() and starts_with(gid, {})",
            age_seconds("prepared"),
            literal(prefix)
        );
        self.rows(&list).await
    }

    /// Kills the connections of this participant's earlier runs. Waits until the server has ended their
    /// sessions, because they may still execute a `PREPARE TRANSACTION`.
    pub(crate) async fn end_earlier_runs(&self) -> Result<(), ResourceError> {
        let own = literal(&self.names.application());
        let all = self.sessions_named(&self.names.applications());
        self.end_connections(&format!("{all} and not starts_with(application_name, {own})"))
            .await
    }

    /// Kills the sessions of another process, without waiting, and returns their number. Uses the connection
    /// for heartbeats, because the others may be blocked by these sessions.
    ///
    /// Skips commits that are seen waiting for a synchronous standby, because a kill would make them visible
    /// before they are replicated. Votes and acknowledgements do not rely on this: they wait for the standby
    /// themselves.
    pub(crate) async fn fence(&self, process: &str) -> Result<usize, ResourceError> {
        let all = self.sessions_named(&self.names.application_of(process));
        Self::terminate(
            &self.for_heartbeats,
            &format!("{all} and wait_event is distinct from 'SyncRep'"),
        )
        .await
        .map(|killed| killed.len())
    }

    /// The condition for the sessions whose `application_name` has this prefix.
    fn sessions_named(&self, prefix: &str) -> String {
        let all = format!("starts_with(application_name, {})", literal(prefix));
        match self.pool.is_pooled() {
            false => all,
            // Behind a pooler, an idle session keeps the name of its last client, but may already serve
            // another client. The length restricts the match to sessions with an open branch, because only
            // their names include a session number.
            true => format!(
                "{all} and length(application_name) = {}",
                self.names.session(0).len()
            ),
        }
    }

    /// Kills the connection with this name, and waits until the server has ended its session.
    pub(crate) async fn end_connection(&self, application: &str) -> Result<(), ResourceError> {
        self.end_connections(&format!("application_name = {}", literal(application)))
            .await
    }

    /// Signals the sessions that meet a condition, and returns their process ids.
    async fn terminate(pool: &Pool<TokioPostgres>, which: &str) -> Result<Vec<String>, ResourceError> {
        // Resets the role, because the configured role is not allowed to terminate the login user's sessions.
        let end = format!(
            "begin; set local role none; select pid, pg_terminate_backend(pid) {FROM_SESSIONS} and {which}; commit"
        );
        let mut executed = Self::execute_on(pool, &end).await?;
        // A kill often follows a lost connection, and the same cause may have broken all idle connections of
        // this pool.
        for _ in 0..pool.size() {
            match &executed {
                Err(error) if is_lost(error) => executed = Self::execute_on(pool, &end).await?,
                _ => break,
            }
        }
        match executed {
            Ok(ended) => Ok(ended.iter().map(|row| column(Some(row), 0).to_owned()).collect()),
            Err(error) if has_code(&error, &SqlState::INSUFFICIENT_PRIVILEGE) => Err(unavailable(format!(
                "cannot end a session that this participant has left under another database user ({}). Grant pg_signal_backend \
                 to the user in the connection string, or end the session with pg_terminate_backend",
                error_chain(&error)
            ))),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Kills the sessions that meet a condition, and waits for their end. Ignores later sessions, because a
    /// live process reconnects.
    async fn end_connections(&self, which: &str) -> Result<(), ResourceError> {
        let killed = Self::terminate(&self.pool, which).await?.join(", ");
        if killed.is_empty() {
            return Ok(());
        }
        // A session that is committing ends only after the write to the disk. `pg_terminate_backend` could
        // wait itself, but checks only every 100 ms.
        let deadline = Instant::now() + TIMEOUT;
        let left = format!("select pid {FROM_SESSIONS} and {which} and pid in ({killed})");
        while !self.rows(&left).await?.is_empty() {
            if Instant::now() > deadline {
                return Err(unavailable(
                    "this participant's killed connections are still open on the server",
                ));
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Deletes a batch of marks of earlier runs. True if there may be more.
    pub(crate) async fn delete_marks(&self, unfinished: &[TransactionId]) -> Result<bool, ResourceError> {
        let delete = marks::delete_old_marks(&self.names, unfinished, BATCH);
        let deleted = self.rows(&format!("{delete} returning 1")).await?;
        Ok(deleted.len() == BATCH)
    }

    /// Deletes the marks of ended transactions.
    pub(crate) async fn delete_marks_of(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.rows(&marks::delete(&self.names, transactions)).await?;
        Ok(())
    }

    pub(crate) async fn rows(&self, sql: &str) -> Result<Vec<SimpleQueryRow>, ResourceError> {
        self.execute(sql).await?.map_err(ResourceError::unavailable)
    }

    /// Like [`rows`](Self::rows), but leaves the statement's error to the caller.
    pub(crate) async fn execute(&self, sql: &str) -> Result<QueryResult, ResourceError> {
        Self::execute_on(&self.pool, sql).await
    }

    /// Like [`rows`](Self::rows), but on the connection for heartbeats. If a heartbeat had to wait for
    /// commits, it could be so late that this process counts as dead.
    pub(crate) async fn send_heartbeat(&self, heartbeat: &str) -> Result<Vec<SimpleQueryRow>, ResourceError> {
        let answer = Self::execute_on(&self.for_heartbeats, heartbeat).await?;
        answer.map_err(|error| match has_code(&error, &SqlState::UNDEFINED_COLUMN) {
            true => ResourceError::failed(format!(
                "the journal's tables have changed since this process started, as after a restore ({}): restart the process",
                error_chain(&error)
            )),
            false => unavailable(error),
        })
    }

    /// Runs a statement in autocommit mode on the connection for promise records. Without a pooler, the
    /// statement is prepared once for each connection.
    ///
    /// Promise records have their own connection, because branches would hold their locks for longer if their
    /// records queued behind commits.
    pub(crate) async fn query(
        &self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Rows, ResourceError> {
        Self::query_on(&self.for_records, sql, parameters).await
    }

    /// Like [`query`](Self::query), for the frequent reads of an agent. The server may be a standby.
    pub(crate) async fn look_up(
        &self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, ResourceError> {
        let rows = Self::query_on(&self.for_lookups, sql, parameters).await?;
        rows.map_err(unavailable)
    }

    async fn query_on(
        pool: &Pool<TokioPostgres>,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Rows, ResourceError> {
        let lease = Self::take(pool).await?;
        if lease.is_new && !lease.is_pooled {
            configure(&lease, &use_index(Scope::Session)).await?;
        }
        let querying = async {
            if lease.is_pooled {
                let client = &lease.connection.connection.client;
                return client.query_typed(sql, parameters).await;
            }
            let values: Vec<_> = parameters.iter().map(|(value, _)| *value).collect();
            lease.connection.query(sql, &values).await
        };
        let queried = timeout(TIMEOUT, querying).await.map_err(no_answer)?;
        if !queried.as_ref().is_err_and(is_read_only) {
            lease.release();
        }
        Ok(queried)
    }

    /// Runs a statement that leaves no transaction open. Fails on a read-only server, and closes the
    /// connection, because only a new connection can reach the primary. The data of a read-only server may be
    /// stale, and a standby lists no prepared transactions at all.
    async fn execute_on(pool: &Pool<TokioPostgres>, sql: &str) -> Result<QueryResult, ResourceError> {
        let lease = Self::take(pool).await?;
        // Unlike a query, `show` takes no snapshot, so the statement can still set its isolation level.
        let checked = format!("show transaction_read_only; {sql}");
        let executed = timeout(TIMEOUT, lease.connection.connection.rows(&checked)).await;
        match executed.map_err(no_answer)? {
            Ok(rows) if column(rows.first(), 0) == "off" => {
                lease.release();
                Ok(Ok(rows.into_iter().skip(1).collect()))
            }
            Ok(_) => Err(unavailable(READ_ONLY)),
            // After an error in statements that start with `begin`, a transaction may be open. Other
            // statements leave none open.
            Err(error) if is_read_only(&error) || sql.starts_with("begin") => Ok(Err(error)),
            Err(error) => {
                lease.release();
                Ok(Err(error))
            }
        }
    }

    /// A connection for commits.
    pub(crate) async fn connection(&self) -> Result<Lease<Sql>, ResourceError> {
        Self::take(&self.pool).await
    }

    async fn take(pool: &Pool<TokioPostgres>) -> Result<Lease<Sql>, ResourceError> {
        let lease = match pool.take(TIMEOUT).await {
            Ok(lease) => lease,
            Err(NoConnection::Busy) => return Err(unavailable("timed out waiting for a free connection")),
            Err(NoConnection::Failed(error)) => return Err(unavailable(error)),
        };
        // Does not change the settings behind a pooler, where `check_pooler` has verified that there is no
        // statement timeout.
        if lease.is_new && !lease.is_pooled {
            // If the statement timeout interrupted a commit that waits for a synchronous standby, the server
            // would report success. The database user's default isolation level is meant for operations, so
            // it is overridden: above `read committed`, two processes that write records concurrently would
            // get serialisation failures.
            let set = format!(
                "set statement_timeout = 0; set default_transaction_isolation = 'read committed'; {}; {}",
                marks::KEEP_SYNCHRONOUS_COMMIT,
                lift_transaction_timeout(Scope::Session)
            );
            configure(&lease, &set).await?;
        }
        Ok(lease)
    }
}

/// Changes the settings of a new connection. After an error the caller drops the lease.
async fn configure(lease: &Lease<Sql>, statements: &str) -> Result<(), ResourceError> {
    let set = timeout(TIMEOUT, lease.connection.connection.rows(statements)).await;
    set.map_err(no_answer)?.map(drop).map_err(unavailable)
}

/// Whether the connection was lost, or the server has ended its session.
fn is_lost(error: &tokio_postgres::Error) -> bool {
    has_code(error, &SqlState::ADMIN_SHUTDOWN)
        || matches!(TokioPostgres::cause(error), Some(Cause::Connection))
}

fn no_answer(_: Elapsed) -> ResourceError {
    unavailable(format!("the server did not answer within {TIMEOUT:?}"))
}

fn unavailable(error: impl Into<BoxError>) -> ResourceError {
    ResourceError::unavailable(error)
}
