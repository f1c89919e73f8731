//! An open SQL transaction, with checks that the operation does not end it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mysql_async::prelude::{FromRow, Queryable as _};
use mysql_async::{Params, Row};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit};
use unanimo_participant::TransactionId;

use super::checked::CheckedConnection;
use super::failure::{BoxError, Failure, TABLE_EXISTS, log_if_fault};
use super::pool::Lease;
use super::sql::Sql;
use crate::flavor::Flavor;

/// Begins an SQL transaction.
pub(crate) const BEGIN: &str = "start transaction; savepoint unanimo_guard";
/// Sets the *guard*: a savepoint that detects an operation that ends its SQL transaction. The savepoint disappears with the transaction, so
/// releasing it then fails.
pub(crate) const SET_GUARD: &str = "savepoint unanimo_guard";
pub(crate) const RELEASE_GUARD: &str = "release savepoint unanimo_guard";
/// Rolls back an SQL transaction in which a service's method has run. Also unlocks tables, because the locks of `LOCK TABLES` survive a
/// plain rollback, and would stay on the idle connection.
pub(crate) const ROLLBACK: &str = "rollback; unlock tables";

/// A connection that was idle for less than this is assumed to be open, without a check. Servers keep idle connections for at least a
/// second.
const MAX_UNCHECKED_IDLE: Duration = Duration::from_millis(500);

/// How an SQL transaction begins.
#[derive(Clone, Copy)]
pub(crate) enum Start<'a> {
    /// Like [`BEGIN`], but without a round trip if the connection's last commit has already begun this transaction. If the server has
    /// closed the connection since then, the first query fails.
    Early,
    /// Begins like `Early`, and then runs this query with these parameters: see [`Session::run_with`].
    EarlyWith(&'a str, &'a Params),
    /// Begins with these statements, of which at most one is a query.
    Statements(&'a str),
}

impl<'a> From<&'a str> for Start<'a> {
    fn from(statements: &'a str) -> Self {
        Self::Statements(statements)
    }
}

impl<'a> From<&'a String> for Start<'a> {
    fn from(statements: &'a String) -> Self {
        Self::Statements(statements)
    }
}

/// An open SQL transaction. Dropping it closes the connection, and the server rolls back, unless the branch is prepared.
pub(crate) struct Session {
    lease: Lease,
    /// Whether the connection must not be reused: see [`Session::check_leftover_table`].
    is_stale: AtomicBool,
    /// The transaction of the first method that the service has run, for the log.
    transaction: OnceLock<TransactionId>,
}

impl Session {
    /// Begins, and returns the rows of the only query among the statements.
    pub(crate) async fn begin<R: FromRow + Send + 'static>(
        mut lease: Lease,
        start: Start<'_>,
    ) -> Result<(Self, Vec<R>), Failure> {
        let has_begun = std::mem::take(&mut lease.has_begun) && lease.idle_time() < MAX_UNCHECKED_IDLE;
        let session = Self {
            lease,
            is_stale: AtomicBool::new(false),
            transaction: OnceLock::new(),
        };
        if matches!(start, Start::Early | Start::EarlyWith(..)) && !has_begun {
            session.run(BEGIN).await?;
        }
        let rows = match start {
            Start::Early => Vec::new(),
            Start::EarlyWith(query, values) => convert(session.run_with(query, values.clone()).await?)?,
            Start::Statements(statements) => session.rows(statements).await?,
        };
        Ok((session, rows))
    }

    /// Runs a service's method in the SQL transaction. An error in a result that the method leaves unread counts as the method's error.
    pub(crate) async fn lend<T, F: Future<Output = Result<T, BoxError>>>(
        &self,
        transaction: TransactionId,
        method: impl FnOnce(Sql) -> F,
    ) -> Result<T, Failure> {
        let mut connection = self.connection()?;
        connection.usable().map_err(Failure::of_guard)?;
        self.transaction.get_or_init(|| transaction);
        let sql = Sql {
            connection,
            transaction,
        };
        let error = match method(sql).await {
            Ok(result) => match self.connection()?.drain().await {
                Ok(()) => return Ok(result),
                Err(error) => error.into(),
            },
            Err(error) => error,
        };
        log_if_fault(transaction, &*error);
        Err(self.check_leftover_table(Failure::of_operation(error)).await)
    }

    /// A temporary table survives a rollback, so a method that fails before it drops one would fail all later methods on the connection.
    /// If that may be the cause of this failure, retires the connection, and makes the failure retryable.
    async fn check_leftover_table(&self, failure: Failure) -> Failure {
        if !failure.is_refusal(TABLE_EXISTS) {
            return failure;
        }
        self.is_stale.store(true, Ordering::Relaxed);
        match (failure, self.run(RELEASE_GUARD).await) {
            // The method has committed, as by creating a permanent table, so a retry would repeat effects.
            (_, Err(Failure::Ended)) => Failure::Ended,
            (Failure::Refused(reason), Ok(())) if !self.lease.is_new => Failure::Busy(reason),
            (failure, _) => failure,
        }
    }

    /// Runs statements of this library.
    pub(crate) async fn run(&self, statements: &str) -> Result<(), Failure> {
        self.rows::<Row>(statements).await.map(drop)
    }

    /// Fails if the replies of the connection lag.
    pub(crate) async fn check_replies(&self) -> Result<(), Failure> {
        self.connection()?
            .check_replies()
            .await
            .map_err(Failure::of_guard)
    }

    /// Executes a last change and commits. Returns an error if the operation has ended the SQL transaction. MariaDB gets a single
    /// compound statement, because it would send a reply packet for each separate statement.
    ///
    /// Also begins the next SQL transaction: it disables autocommit and sets a savepoint. An idle connection with such a transaction holds
    /// no locks.
    pub(crate) async fn commit(&mut self, change: &str, values: Params) -> Result<(), Failure> {
        self.commit_then(change, None, values).await.map(drop)
    }

    /// Like [`commit`](Self::commit), and returns the rows of the query in `then`, which follows the commit. The query must not read a
    /// table, because the next SQL transaction would inherit its snapshot.
    pub(crate) async fn commit_then(
        &mut self,
        change: &str,
        then: Option<&str>,
        values: Params,
    ) -> Result<Vec<Row>, Failure> {
        // Sets `autocommit` again, because the operation may have changed it.
        let begin = format!("set autocommit = 0; {SET_GUARD}");
        let then = then.map_or_else(String::new, |query| format!("; {query}"));
        let mut commit = format!("{RELEASE_GUARD}; {change}; commit; {begin}{then}");
        if self.lease.flavor == Flavor::MariaDb {
            commit = format!("begin not atomic {commit}; end");
        }
        let committed = self.run_with(&commit, values).await?;
        self.log_if_fault(&committed);
        let rows = committed.map_err(Failure::of_commit)?;
        self.lease.has_begun = true;
        Ok(rows)
    }

    /// Runs statements of this library that end with a commit or an `XA PREPARE`.
    pub(crate) async fn run_to_commit(&self, statements: &str) -> Result<(), Failure> {
        let committed = self.connection()?.run(statements).await;
        self.log_if_fault(&committed);
        committed.map(drop).map_err(Failure::of_commit)
    }

    /// Runs SQL of this library with parameters, in one round trip. MariaDB gets one prepared statement. MySQL gets text, which may have
    /// several statements.
    async fn run_with(
        &self,
        sql: &str,
        values: Params,
    ) -> Result<Result<Vec<Row>, mysql_async::Error>, Failure> {
        let mut connection = self.connection()?;
        Ok(match self.lease.flavor {
            Flavor::MariaDb => connection.run_prepared(sql, values).await,
            Flavor::MySql => connection.run(&with_literals(sql, values)).await,
        })
    }

    /// Runs a statement of this library, and returns the number of rows that it changed. A statement with values is prepared.
    pub(crate) async fn change(&self, statement: &str, values: Params) -> Result<u64, Failure> {
        let mut connection = self.connection()?;
        let connection = connection.usable().map_err(Failure::of_guard)?;
        let done = match values {
            Params::Empty => connection.query_drop(statement).await,
            values => connection.exec_drop(statement, values).await,
        };
        done.map_err(Failure::of_guard)?;
        Ok(connection.affected_rows())
    }

    /// The rows of the only query among these statements of this library.
    pub(crate) async fn rows<R: FromRow + Send + 'static>(
        &self,
        statements: &str,
    ) -> Result<Vec<R>, Failure> {
        let rows = self.connection()?.run(statements).await;
        self.log_if_fault(&rows);
        convert(rows)
    }

    /// Logs a fault of a statement that follows a service's method, because it may only cause a No.
    fn log_if_fault<T>(&self, result: &Result<T, mysql_async::Error>) {
        if let (Some(&transaction), Err(error)) = (self.transaction.get(), result) {
            log_if_fault(transaction, error);
        }
    }

    /// A setting for `set statement` that makes the statement lock the latest version of each row. Otherwise, with snapshot isolation,
    /// MariaDB rolls back if a row has changed since the transaction's first query (error 1020).
    pub(crate) fn latest_rows(&self) -> &'static str {
        match self.lease.flavor == Flavor::MariaDb && has_snapshot_isolation(self.lease.version) {
            true => "innodb_snapshot_isolation = off, ",
            false => "",
        }
    }

    /// Whether the server may still be running a statement. True if the service has kept the connection.
    pub(crate) fn may_be_running(&self) -> bool {
        self.connection()
            .map_or(true, |mut connection| connection.may_be_running())
    }

    /// The connection id that the server assigned.
    pub(crate) fn connection_id(&self) -> u32 {
        self.lease.id
    }

    /// Keeps the connection's slot in the pool taken, even after this session is dropped.
    pub(crate) fn permit(&self) -> Arc<OwnedSemaphorePermit> {
        self.lease.permit()
    }

    /// Returns the connection to the pool, unless it is stale. The SQL transaction must have ended.
    pub(crate) fn end(mut self) {
        if !self.is_stale.into_inner() && self.lease.is_reusable() {
            self.lease.release();
        }
    }

    /// Closes the connection. A prepared branch stays at the server.
    pub(crate) async fn close(self) {
        self.lease.into_inner().close().await;
    }

    fn connection(&self) -> Result<OwnedMutexGuard<CheckedConnection>, Failure> {
        let connection = Arc::clone(&self.lease.connection).try_lock_owned();
        connection.map_err(|_| Failure::Leaked)
    }
}

/// Replaces each `?` by its value, and repeats the values if several statements need them. The library's values are ids, names and
/// hexadecimal digits, which read the same in every `sql_mode`.
fn with_literals(sql: &str, values: Params) -> String {
    let Params::Positional(values) = values else {
        return sql.to_owned();
    };
    let mut parts = sql.split('?');
    let first = parts.next().unwrap_or_default().to_owned();
    parts
        .zip(values.iter().cycle())
        .fold(first, |text, (part, value)| text + &value.as_sql(false) + part)
}

fn convert<R: FromRow>(rows: Result<Vec<Row>, mysql_async::Error>) -> Result<Vec<R>, Failure> {
    Ok(rows
        .map_err(Failure::of_guard)?
        .into_iter()
        .map(R::from_row)
        .collect())
}

/// Whether MariaDB knows `innodb_snapshot_isolation`, which is enabled by default since 11.6.2.
fn has_snapshot_isolation(version: (u16, u16, u16)) -> bool {
    match version {
        (10, 6, patch) => patch >= 18,
        (10, 11, patch) => patch >= 8,
        (11, 4, patch) => patch >= 2,
        _ => version >= (11, 6, 2),
    }
}
