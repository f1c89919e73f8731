//! An open SQL transaction that is lent to a service's methods.
//!
//! Outside of XA the server cannot keep a method from ending the transaction, so a guard detects that, and
//! the read-only session refuses later writes. Whatever a method changes in the session reaches neither the
//! library's statements nor the next transaction: see [`Baseline`](unanimo_sql::mariadb::baseline::Baseline).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use mysql_async::prelude::FromRow;
use mysql_async::{Params, Row};
use tokio::sync::OwnedMutexGuard;
use unanimo_participant::TransactionId;
use unanimo_sql::BoxError;
use unanimo_sql::Permit;
use unanimo_sql::loan::mariadb::RELEASE_GUARD;
use unanimo_sql::mariadb::checked::CheckedConnection;
use unanimo_sql::mariadb::sql::Sql;

use super::failure::{Failure, MAY_ROLL_BACK, log_if_fault};
use super::pool::Lease;
use crate::flavor::Flavor;

/// Begins an SQL transaction with its guard. Only such a transaction may write in the read-only sessions of
/// reservations.
pub(crate) const BEGIN: &str = "start transaction read write; savepoint unanimo_guard";
/// Rolls back an SQL transaction in which a service's method has run. Also unlocks tables, because the locks
/// of `LOCK TABLES` survive a plain rollback, and would stay on the idle connection.
pub(crate) const ROLLBACK: &str = "rollback; unlock tables";
/// Counts the statements that have begun or committed a transaction since the last reset, also within stored
/// procedures. After the server's own rollback, which removes the guard, nothing else shows an earlier
/// commit.
const COUNT_BOUNDARIES: &str = "show session status where variable_name in ('Com_begin', 'Com_commit')";

/// An open SQL transaction. Dropping it closes the connection, and the server rolls back, unless the branch
/// is prepared.
pub(crate) struct Session {
    lease: Lease,
    /// Whether a method has run since the library last restored the database and the role.
    needs_scope: AtomicBool,
    /// The transaction of the first method that the service has run, for the log.
    transaction: OnceLock<TransactionId>,
    /// Whether a `reserve` may run next on the connection.
    may_reserve_next: bool,
}

impl Session {
    /// Begins with these statements, and returns the rows of the only query among them.
    pub(crate) async fn begin<R: FromRow + Send + 'static>(
        lease: Lease,
        start: &str,
    ) -> Result<(Self, Vec<R>), Failure> {
        // Waits for the reset after the previous transaction.
        drop(lease.connection.lock().await);
        let session = Self {
            may_reserve_next: lease.runs_operations,
            lease,
            needs_scope: AtomicBool::new(false),
            transaction: OnceLock::new(),
        };
        let rows = session.rows(start).await?;
        Ok((session, rows))
    }

    /// Runs a service's method in the SQL transaction. An error in a result that the method leaves unread
    /// counts as the method's error.
    pub(crate) async fn lend<T, F: Future<Output = Result<T, BoxError>>>(
        &self,
        transaction: TransactionId,
        method: impl FnOnce(Sql) -> F,
    ) -> Result<T, Failure> {
        let mut connection = self.connection()?;
        connection.usable().map_err(Failure::of_guard)?;
        self.transaction.get_or_init(|| transaction);
        self.needs_scope.store(true, Ordering::Relaxed);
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
        Err(Failure::of_operation(error))
    }

    /// Replaces the refusal of a `reserve` if it has ended its SQL transaction first, as a helper with its
    /// own `BEGIN` and `COMMIT` does. The refusal would report a clean abort, or invite a retry that repeats
    /// the committed changes.
    pub(crate) async fn check_refusal(&self, failure: Failure) -> Failure {
        if !matches!(failure, Failure::No { .. }) {
            return failure;
        }
        let has_ended = match MAY_ROLL_BACK.iter().any(|code| failure.has_code(*code)) {
            true => self
                .rows::<(String, u64)>(COUNT_BOUNDARIES)
                .await
                .is_ok_and(|counts| {
                    // The library's own `start transaction` is the first.
                    counts.iter().map(|(_, count)| count).sum::<u64>() > 1
                }),
            false => matches!(self.run(RELEASE_GUARD).await, Err(Failure::Ended)),
        };
        if has_ended { Failure::Ended } else { failure }
    }

    /// Runs statements of this library.
    pub(crate) async fn run(&self, statements: &str) -> Result<(), Failure> {
        self.rows::<Row>(statements).await.map(drop)
    }

    /// Executes a last change and commits. Returns an error if the operation has ended the SQL transaction.
    pub(crate) async fn commit(&self, change: &str) -> Result<(), Failure> {
        let commit = format!("{RELEASE_GUARD}; {change}; commit");
        self.run_to_commit(&commit).await.map(drop)
    }

    /// Runs statements of this library that include a commit or an `XA PREPARE`, and returns their rows.
    pub(crate) async fn run_to_commit(&self, statements: &str) -> Result<Vec<Row>, Failure> {
        self.run_in_scope(statements).await?.map_err(Failure::of_commit)
    }

    /// Runs a statement of this library, and returns the number of rows that it changed.
    pub(crate) async fn change(&self, statement: &str, values: Params) -> Result<u64, Failure> {
        self.run(&with_literals(statement, values)).await?;
        Ok(self.connection()?.affected_rows())
    }

    /// The rows of the only query among these statements of this library.
    pub(crate) async fn rows<R: FromRow + Send + 'static>(
        &self,
        statements: &str,
    ) -> Result<Vec<R>, Failure> {
        let rows = self.run_in_scope(statements).await?.map_err(Failure::of_guard)?;
        Ok(rows.into_iter().map(R::from_row).collect())
    }

    /// Runs statements of this library in its own database and role, whatever a method has chosen.
    async fn run_in_scope(&self, statements: &str) -> Result<Result<Vec<Row>, mysql_async::Error>, Failure> {
        let mut connection = self.connection()?;
        let rows = match self.needs_scope.load(Ordering::Relaxed) {
            true => {
                connection
                    .run(&format!("{}; {statements}", self.lease.baseline.scope()))
                    .await
            }
            false => connection.run(statements).await,
        };
        self.needs_scope.fetch_and(rows.is_err(), Ordering::Relaxed);
        self.log_if_fault(&rows);
        Ok(rows)
    }

    /// Logs a fault of a statement that follows a service's method, because it may only cause a No.
    fn log_if_fault<T>(&self, result: &Result<T, mysql_async::Error>) {
        if let (Some(&transaction), Err(error)) = (self.transaction.get(), result) {
            log_if_fault(transaction, error);
        }
    }

    /// A setting for `set statement` that makes the statement lock the latest version of each row. Otherwise,
    /// with snapshot isolation, MariaDB rolls back if a row has changed since the transaction's first query
    /// (error 1020).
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
    pub(crate) fn permit(&self) -> Arc<Permit> {
        self.lease.permit()
    }

    /// For a participant whose connections never run a service's `reserve`. The caller has to release the
    /// session's named locks.
    pub(crate) fn skip_reset(&mut self) {
        self.may_reserve_next = false;
    }

    /// Returns the connection to the pool, if it is reusable. The SQL transaction must have ended. Resets a
    /// session that was lent, and one in which a `reserve` may run next, so that [`COUNT_BOUNDARIES`] counts
    /// from zero.
    pub(crate) fn end(mut self) {
        if self.lease.is_reusable()
            && let Ok(connection) = self.connection()
        {
            match self.transaction.get().is_some() || self.may_reserve_next {
                true => self.lease.start_reset(connection),
                false => drop(connection),
            }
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

/// Replaces each `?` by its value, and repeats the values if several statements need them. The library's
/// values are ids, names and hexadecimal digits, which read the same in every `sql_mode`. Prepared statements
/// would not outlast the next reset.
pub(crate) fn with_literals(sql: &str, values: Params) -> String {
    let Params::Positional(values) = values else {
        return sql.to_owned();
    };
    let mut parts = sql.split('?');
    let first = parts.next().unwrap_or_default().to_owned();
    parts
        .zip(values.iter().cycle())
        .fold(first, |text, (part, value)| text + &value.as_sql(false) + part)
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
