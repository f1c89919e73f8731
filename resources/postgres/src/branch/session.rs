//! The SQL transaction of a branch, from its first operation to its vote.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use unanimo_core::{Reason, RequestHash, causes};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::{Cause, Driver};
use unanimo_sql::postgres::error_codes::has_state;
use unanimo_sql::postgres::quoting::literal;

use super::reset::{Reset, UNLOCK};
use super::{commit_guard, standby_barrier};
use crate::connections::failure::{ENDED, Failure, is_stale, is_type_mismatch, log_if_fault};
use crate::connections::pool::Lease;
use crate::connections::statements::{Echo, Statement};
use crate::marks::{self, SETTING};
use crate::names::{Incarnation, Names};
use crate::server::{Server, TIMEOUT};

const ISOLATION_LEVEL: &str = "an operation cannot choose its isolation level, because the library's statements precede it: set \
                               default_transaction_isolation for the database user, or in the connection string's options";
const SWALLOWED: &str = "a statement of the operation failed, but the operation voted Yes; to continue after an error use a savepoint";
const FOREIGN: &str =
    "the operation has changed or locked rows of a foreign table, which PostgreSQL cannot prepare";

/// Returns a row if an SQL transaction to which the server has assigned no id has written to a foreign table,
/// because such a write assigns no id. `is true` prevents a join, so that the server reads `pg_locks` only if
/// the database has foreign tables.
const FIND_FOREIGN_WRITE: &str = "select 1 from pg_foreign_table where (ftrelid in (select relation from pg_locks \
                             where pid = pg_backend_pid() and mode <> 'AccessShareLock')) is true";

/// Selects [`SETTING`], and whether the SQL transaction needs `PREPARE TRANSACTION`: it has an id, as after
/// any change or row lock, or it may have a notification, which the server then refuses. The server reveals a
/// pending notification in no other way, and preparing every reader would cost it two forced writes.
///
/// The parameter is [`NOTIFIES`], which would match a statement that contained it.
static FIND_EFFECTS: Statement = Statement {
    name: "unanimo_effects",
    types: "text",
    sql: LazyLock::new(|| {
        format!(
            "select current_setting('{SETTING}', true), pg_current_xact_id_if_assigned() is not null \
             or exists (select from pg_prepared_statements where statement ~* $1)"
        )
    }),
};

/// A pattern for statements that may send a notification.
const NOTIFIES: &str = "[[:<:]](pg_)?notify[[:>:]]";

/// The name of the prepared statement for [`marks::insert`].
const INSERT_MARK: &str = "unanimo_mark";

const ROLLED_BACK: Echo = Echo("rolled back");

/// How long a rollback waits for a statement that the service has abandoned.
pub(crate) const ROLLBACK_GRACE: Duration = Duration::from_secs(1);

/// An open SQL transaction. Dropping it closes the connection, and the server rolls back.
pub(crate) struct Session<D: Driver> {
    lease: Lease<D::Connection>,
    transaction: TransactionId,
    /// The connection's `application_name`, which identifies its session at the server.
    pub(crate) application: String,
    /// Whether the connection must not be reused: its replies may lag, or it has cached statements that a
    /// schema migration has invalidated. sqlx 0.8 never evicts them.
    is_stale: bool,
    /// Whether a `COMMIT` or `PREPARE TRANSACTION` may have reached the server.
    has_sent_commit: bool,
    /// Whether an operation has given a result.
    has_result: bool,
    pub(crate) reset: Reset,
}

/// The result of a vote request.
pub(crate) enum PromiseResult {
    /// The server keeps the transaction prepared.
    Yes,
    /// The transaction has changed nothing, and has ended.
    ReadOnly,
}

/// The result of `PREPARE TRANSACTION`.
pub(crate) enum PrepareResult {
    Yes,
    /// The mark or the global identifier exists already.
    Duplicate,
}

impl<D: Driver> Session<D> {
    /// Takes over a connection that has [begun](super::begin) its SQL transaction.
    pub(super) fn new(
        mut lease: Lease<D::Connection>,
        transaction: TransactionId,
        application: String,
        reset: Reset,
    ) -> Self {
        D::begun(&mut lease.connection, transaction);
        Self {
            lease,
            transaction,
            application,
            is_stale: false,
            has_sent_commit: false,
            has_result: false,
            reset,
        }
    }

    /// The connection in the SQL transaction, for an operation.
    pub(crate) fn connection(&mut self) -> &mut D::Connection {
        &mut self.lease.connection
    }

    /// The connection with its prepared statements.
    pub(crate) fn lease(&mut self) -> &mut Lease<D::Connection> {
        &mut self.lease
    }

    /// Must precede each `COMMIT` or `PREPARE TRANSACTION` of changes: see
    /// [`rollback_or_kill`](Self::rollback_or_kill).
    pub(crate) fn note_commit(&mut self) {
        self.has_sent_commit = true;
    }

    /// Makes the transaction prepare even if it has only read, because only a promise records a result.
    pub(crate) fn note_result(&mut self) {
        self.has_result = true;
    }

    /// Fails if an earlier operation has ended the SQL transaction, because the next one would run in
    /// autocommit mode.
    pub(crate) async fn check_open(&mut self) -> Result<(), BoxError> {
        match D::run(self.connection(), &format!("show {SETTING}")).await {
            Ok(columns) if columns == [self.transaction.to_string()] => Ok(()),
            Ok(_) => Err(Reason::failed(ENDED).into()),
            // A pooler has switched to a session that has never had the setting.
            Err(error) if has_state::<D>(&error, &SqlState::UNDEFINED_OBJECT) => {
                Err(Reason::failed(ENDED).into())
            }
            // The next operation may roll back to a savepoint.
            Err(error) if has_failed::<D>(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Converts an error of the service's SQL, and notes whether [`rollback`](Self::rollback) has to close
    /// the connection.
    pub(crate) fn failure(&mut self, error: BoxError) -> Failure {
        let error = match has_failed::<D>(&error) {
            true => D::take_abort_cause(self.connection()).unwrap_or(error),
            false => error,
        };
        if commit_guard::has_refused(&error) {
            return Failure::defect(commit_guard::REFUSED);
        }
        if self.has_written_outside(&error) {
            return Failure::Ended;
        }
        if matches!(causes(&*error).find_map(D::cause), Some(Cause::Server { code, message, .. })
            if code == SqlState::ACTIVE_SQL_TRANSACTION.code() && message.contains("ISOLATION LEVEL"))
        {
            return Failure::defect(ISOLATION_LEVEL);
        }
        self.log_if_fault(&error);
        self.is_stale |= is_stale::<D>(&*error);
        let may_be_outdated = !self.lease.is_pooled && is_type_mismatch::<D>(&*error);
        match Failure::of::<D>(error) {
            Failure::No(reason) if may_be_outdated => {
                let is_new_mismatch = self.lease.caches.note_mismatch(&reason);
                Failure::No(match is_new_mismatch && !self.lease.is_new {
                    true => Reason::busy(reason),
                    false => reason,
                })
            }
            failure => failure,
        }
    }

    fn log_if_fault(&self, error: &BoxError) {
        log_if_fault::<D>(self.transaction, error);
    }

    /// Whether the server has refused a write because the library's `read write` transaction is gone. Behind
    /// a pooler the same error means that the server is read-only.
    fn has_written_outside(&self, error: &BoxError) -> bool {
        !self.lease.is_pooled && has_state::<D>(error, &SqlState::READ_ONLY_SQL_TRANSACTION)
    }

    /// Converts an error of the library's statements that follow the service's, by `explain` unless the
    /// service has ended the transaction.
    pub(crate) fn explain(&self, error: BoxError, explain: fn(BoxError) -> Failure) -> Failure {
        self.log_if_fault(&error);
        match self.has_written_outside(&error) || commit_guard::has_refused(&error) {
            true => Failure::Ended,
            false => explain(error),
        }
    }

    /// Writes the mark and prepares the transaction. After an error the caller has to roll back.
    pub(crate) async fn promise(&mut self, server: &Server) -> Result<PromiseResult, Failure> {
        if !self.needs_promise().await? {
            return Ok(PromiseResult::ReadOnly);
        }
        match self.prepare(server, server.names.incarnation, None).await? {
            PrepareResult::Yes => Ok(PromiseResult::Yes),
            PrepareResult::Duplicate => Err(Failure::defect(
                "the transaction is already prepared or committed",
            )),
        }
    }

    /// Whether there are changes, row locks or a result to prepare. If not, the SQL transaction has been
    /// rolled back.
    pub(crate) async fn needs_promise(&mut self) -> Result<bool, Failure> {
        // Saves a round trip if the driver knows that the operation has changed rows.
        if !self.has_result && !D::has_written(&self.lease.connection) {
            let check = FIND_EFFECTS.with::<D>(&mut self.lease, &[NOTIFIES]).await;
            let check = check.map_err(explain_error::<D>)?;
            let (connection, transaction) = (&mut self.lease.connection, self.transaction);
            let columns = D::run(connection, &check).await.map_err(explain_error::<D>)?;
            let column = |index: usize| columns.get(index).map_or("", String::as_str);
            if column(0) != transaction.to_string() {
                return Err(Failure::Ended);
            }
            if column(1) != "t" {
                let end = format!("{FIND_FOREIGN_WRITE}; {}", self.reset.rollback());
                let foreign = D::run(connection, &end).await;
                if !foreign.map_err(Failure::of::<D>)?.is_empty() {
                    return Err(Failure::defect(FOREIGN));
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes the mark, and prepares the transaction for `incarnation`. `request` is the hash of the request,
    /// for a participant without a data folder.
    pub(crate) async fn prepare(
        &mut self,
        server: &Server,
        incarnation: Incarnation,
        request: Option<RequestHash>,
    ) -> Result<PrepareResult, Failure> {
        let names = &server.names;
        let prepared = names.prepared(self.transaction, incarnation);
        // After a failed statement, and outside of a transaction, `PREPARE TRANSACTION` reports success but
        // prepares nothing. The mark detects both cases, because its insert fails.
        let mark = self.mark(names, incarnation, request).await;
        let mark = mark.map_err(|error| self.explain(error, explain_error::<D>))?;
        let probe =
            standby_barrier::probe::<D>().map_or_else(String::new, |probe| format!("; select {probe}"));
        // Sent together, because a separate reply to the mark would wake this process unnecessarily while the
        // server waits for the disk.
        let mut all = format!("{mark}{probe}; prepare transaction {}", literal(&prepared));
        if !self.lease.is_pooled {
            // Only a cancellation or the end of the session fails this, and both leave the outcome unknown.
            all = format!("{all}; {}", self.reset.after_prepare());
        }
        self.note_commit();
        match D::run(&mut self.lease.connection, &all).await {
            Ok(mut reply) => {
                standby_barrier::wait(server, reply.pop()).await?;
                Ok(PrepareResult::Yes)
            }
            Err(error) if was_prepared_before::<D>(&error, &prepared) => Ok(PrepareResult::Duplicate),
            // A migration has moved the table out of the schema that this session's statement names.
            Err(error) if are_marks_missing::<D>(&error) => {
                self.is_stale = true;
                Err(Failure::No(Reason::busy(format!(
                    "the table {} was moved or dropped",
                    marks::TABLE
                ))))
            }
            Err(error) => Err(self.explain(error, explain_commit_error::<D>)),
        }
    }

    /// The SQL that inserts the mark. It first resets the role, also because only the role that prepares a
    /// transaction can commit it. `incarnation` must be the same in all calls on a connection.
    async fn mark(
        &mut self,
        names: &Names,
        incarnation: Incarnation,
        request: Option<RequestHash>,
    ) -> Result<String, BoxError> {
        let request = request.map_or("null".to_owned(), |hash| literal(&hex::encode(hash.as_bytes())));
        if self.lease.is_pooled {
            let insert = marks::insert(marks::TABLE, names, incarnation, &request);
            return Ok(format!("{}; {insert}", self.reset.before_prepare()));
        }
        if !self.lease.statements.contains(&INSERT_MARK) {
            // Resets first, because the service's `search_path` may hide the table.
            let find = format!("{}; {}", self.reset.before_prepare(), marks::QUALIFIED_NAME);
            let table = D::run(self.connection(), &find).await?.concat();
            let insert = marks::insert(&table, names, incarnation, "$1");
            D::run(
                self.connection(),
                &format!("prepare {INSERT_MARK} (text) as {insert} and {UNLOCK} is not null"),
            )
            .await?;
            self.lease.statements.push(INSERT_MARK);
        }
        Ok(format!(
            "{}; execute {INSERT_MARK} ({request})",
            self.reset.take_back()
        ))
    }

    /// Rolls back an operation that has only read. Fails if the operation has ended its SQL transaction
    /// itself, because its changes may be committed.
    pub(crate) async fn end_reading(&mut self) -> Result<(), Failure> {
        let (own, rollback) = (self.transaction.to_string(), self.reset.rollback());
        let check = format!("select current_setting('{SETTING}', true); {rollback}");
        match D::run(&mut self.lease.connection, &check).await {
            Ok(columns) if columns.first() == Some(&own) => Ok(()),
            Ok(_) => Err(Failure::Ended),
            // A statement has failed, so the server can only roll back.
            Err(error) if has_failed::<D>(&error) => {
                let ended = D::run(&mut self.lease.connection, &rollback).await;
                ended.map_err(Failure::of::<D>)?;
                self.expire_caches().await.map_err(Failure::Unavailable)
            }
            Err(error) => Err(Failure::of::<D>(error)),
        }
    }

    /// Rolls back within [`TIMEOUT`]. After an error the server may still have locks.
    pub(crate) async fn run_rollback(&mut self) -> Result<(), ResourceError> {
        let rolling_back = async {
            if self.try_rollback().await.is_ok() {
                return Ok(());
            }
            // The reply may belong to a `COPY` that the service has left unfinished. Then the next reply
            // confirms the rollback.
            self.is_stale = true;
            self.try_rollback().await
        };
        let rolled_back = timeout(TIMEOUT, rolling_back).await;
        rolled_back
            .map_err(ResourceError::unavailable)?
            .map_err(ResourceError::unavailable)
    }

    async fn try_rollback(&mut self) -> Result<(), BoxError> {
        // Safe to retry: outside of a transaction `rollback` only causes a warning.
        let reply = D::run(
            &mut self.lease.connection,
            &format!("{}; {}", self.reset.rollback(), ROLLED_BACK.query()),
        )
        .await?;
        ROLLED_BACK.check(&reply)
    }

    /// Like [`run_rollback`](Self::run_rollback), and returns the connection to the pool, unless it is stale.
    pub(crate) async fn rollback(mut self) -> Result<(), ResourceError> {
        self.run_rollback().await?;
        if !self.is_stale && self.expire_caches().await.is_ok() {
            self.lease.release();
        }
        Ok(())
    }

    /// Rolls back after a service's method, which may have left a query running or a `COPY` unfinished. Kills
    /// the session if the rollback fails or exceeds [`ROLLBACK_GRACE`]. The kill misses a session that has
    /// lost its `application_name`.
    ///
    /// After a refused commit or prepare the rollback may take longer, and its failure is an error despite
    /// the kill: the refusal may have been the reply to an earlier statement, so the outcome is unknown.
    pub(crate) async fn rollback_or_kill(self, server: &Server) -> Result<(), ResourceError> {
        let application = self.application.clone();
        if self.has_sent_commit {
            let rolled_back = self.rollback().await;
            if rolled_back.is_err() {
                // The error of the rollback names the cause.
                let _ = server.end_connection(&application).await;
            }
            return rolled_back;
        }
        match timeout(ROLLBACK_GRACE, self.rollback()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => server.end_connection(&application).await,
        }
    }

    async fn expire_caches(&mut self) -> Result<(), BoxError> {
        // Behind a pooler, each transaction begins with empty caches.
        if self.lease.is_pooled || !self.lease.caches.note_rollback() {
            return Ok(());
        }
        timeout(TIMEOUT, D::forget_statements(self.connection())).await?
    }

    /// Returns the connection to the pool. The SQL transaction must have ended.
    pub(crate) fn end(self) {
        self.lease.release();
    }
}

/// Whether the server refuses all statements but a rollback, because an earlier one has failed.
fn has_failed<D: Driver>(error: &BoxError) -> bool {
    has_state::<D>(error, &SqlState::IN_FAILED_SQL_TRANSACTION)
}

fn are_marks_missing<D: Driver>(error: &BoxError) -> bool {
    let Some(Cause::Server { code, message, .. }) = D::cause(&**error) else {
        return false;
    };
    code == SqlState::UNDEFINED_TABLE.code() && message.contains(marks::TABLE)
}

/// Whether the global identifier or the mark already exists. The error code does not suffice, because a
/// deferred trigger of the service may raise the same code.
fn was_prepared_before<D: Driver>(error: &BoxError, global_id: &str) -> bool {
    let Some(Cause::Server {
        code, table, message, ..
    }) = D::cause(&**error)
    else {
        return false;
    };
    code == SqlState::DUPLICATE_OBJECT.code() && message.contains(global_id)
        || code == SqlState::UNIQUE_VIOLATION.code() && table == Some(marks::TABLE)
}

/// Adds explanations to the errors of this library's checks.
pub(crate) fn explain_error<D: Driver>(error: BoxError) -> Failure {
    if has_failed::<D>(&error) {
        return Failure::defect(SWALLOWED);
    }
    if let Some(Cause::Server { code, table, .. }) = D::cause(&*error) {
        if code == SqlState::NOT_NULL_VIOLATION.code() && table == Some(marks::TABLE) {
            return Failure::Ended;
        }
        // The operation has deallocated this library's statements, so the connection must not be used again.
        if code == SqlState::INVALID_SQL_STATEMENT_NAME.code() {
            return Failure::Unavailable(error);
        }
    }
    Failure::of::<D>(error)
}

/// Like [`explain_error`], for statements that end with `COMMIT` or `PREPARE TRANSACTION`. After a
/// cancellation their outcome is unknown: the server may report the cancellation after the commit, when it
/// logs the statement's duration.
pub(crate) fn explain_commit_error<D: Driver>(error: BoxError) -> Failure {
    match D::cause(&*error) {
        Some(Cause::Server { code, .. }) if code == SqlState::QUERY_CANCELED.code() => {
            Failure::Unavailable(error)
        }
        _ => explain_error::<D>(error),
    }
}
