//! Operations through `tokio-postgres`.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::join;
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, Error, Row, SimpleQueryRow, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use unanimo_dial::ClientCertificate;
use unanimo_values::{Timestamp, TransactionId};

use super::connection::{Connection, Rows, column};
use super::connection_string::Trust;
use super::driver::{Cause, Driver, PendingReply};
use super::error_codes::has_code;
use super::tls::{Tls, TlsError};
use crate::BoxError;

/// The server assigns an id to a transaction at its first change or row lock.
const HAS_WRITTEN: &str = "select pg_current_xact_id_if_assigned() is not null";

/// The SQL transaction in which an operation runs. Its changes are committed with the Unanimo transaction, or
/// not at all.
///
/// Statements are prepared once for each connection, or for each use behind a pooler. If the operation ends
/// the transaction (`COMMIT`, `ROLLBACK`), the vote is No. To continue after an error, the operation needs a
/// savepoint.
///
/// Dropping the future of a statement, as `timeout` and `select!` do, does not cancel the statement. To
/// discard its changes, return an error or a No, or roll back to a savepoint.
pub struct Sql {
    #[doc(hidden)]
    pub connection: Connection,
    transaction: TransactionId,
    /// Whether a statement has changed rows.
    has_written: AtomicBool,
    /// See [`Driver::watch_writes`].
    watches_writes: bool,
    /// The number of statements that may have failed, plus the number of uses of [`client`](Self::client).
    /// After a failure the server has released the branch's lock, so another process of the participant may
    /// work on the branch.
    unconfirmed: AtomicUsize,
    /// See [`Driver::take_abort_cause`].
    abort_cause: Mutex<Option<Box<DbError>>>,
}

impl Sql {
    /// The id of the Unanimo transaction, for a service that stores it with its data.
    pub fn transaction(&self) -> TransactionId {
        self.transaction
    }

    /// Runs a statement, and returns the number of rows that it changed.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`].
    pub async fn execute(&self, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<u64, Error> {
        let statement = self.prepare(sql).await?;
        let executing = self.connection.client.execute(&statement, parameters);
        self.run(sql, executing, |count| *count > 0).await
    }

    /// Runs a query, and returns its rows.
    ///
    /// # Errors
    ///
    /// As [`Client::query`].
    pub async fn query(&self, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Rows {
        let statement = self.prepare(sql).await?;
        let rows = self.connection.client.query(&statement, parameters);
        self.run(sql, rows, |rows| !rows.is_empty()).await
    }

    /// Runs a query that has exactly one row.
    ///
    /// # Errors
    ///
    /// As [`Client::query_one`].
    pub async fn query_one(&self, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Row, Error> {
        let statement = self.prepare(sql).await?;
        let row = self.connection.client.query_one(&statement, parameters);
        self.run(sql, row, |_| true).await
    }

    /// Runs a query that has one row or none.
    ///
    /// # Errors
    ///
    /// As [`Client::query_opt`].
    pub async fn query_opt(
        &self,
        sql: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Option<Row>, Error> {
        let statement = self.prepare(sql).await?;
        let row = self.connection.client.query_opt(&statement, parameters);
        self.run(sql, row, Option::is_some).await
    }

    /// The underlying client, for other uses: `COPY`, several statements, savepoints.
    pub fn client(&self) -> &Client {
        self.unconfirmed.fetch_add(1, Ordering::Relaxed);
        // The recorded cause could become stale: the caller may roll back to a savepoint, and errors on the
        // raw client are not recorded.
        *self.abort_cause() = None;
        self.connection.expect_lookup_of_types();
        &self.connection.client
    }

    /// Clears the caches of statements and types. For the project's other crates.
    #[doc(hidden)]
    pub fn forget_statements(&self) {
        self.connection.forget_all();
    }

    /// Prepares a statement, which counts as unconfirmed until [`record_result`](Self::record_result) is
    /// called. If the operation drops the future before that, the server may still execute the statement.
    async fn prepare(&self, sql: &str) -> Result<Statement, Error> {
        self.unconfirmed.fetch_add(1, Ordering::Relaxed);
        let prepared = self.connection.prepare_cached(sql).await;
        if let Err(error) = &prepared {
            self.record_error(error).await;
        }
        prepared
    }

    /// Runs a prepared statement, and notes whether it has changed rows, which saves a round trip before the
    /// vote. `has_rows` is whether a result counts or contains a row.
    async fn run<T>(
        &self,
        sql: &str,
        statement: impl Future<Output = Result<T, Error>>,
        has_rows: fn(&T) -> bool,
    ) -> Result<T, Error> {
        let is_known = self.has_written.load(Ordering::Relaxed);
        let (done, has_written) = match StatementKind::of(sql) {
            StatementKind::Write => {
                let done = self.record_result(sql, statement.await).await;
                let has_written = done.as_ref().is_ok_and(has_rows);
                (done, has_written)
            }
            StatementKind::With if self.watches_writes && !is_known => {
                let running = async { self.record_result(sql, statement.await).await };
                // Boxed, to keep the future of every other statement small.
                join(running, Box::pin(self.ask_has_written())).await
            }
            StatementKind::With | StatementKind::Other => {
                (self.record_result(sql, statement.await).await, false)
            }
        };
        self.has_written.fetch_or(has_written, Ordering::Relaxed);
        done
    }

    /// Asks the server whether the SQL transaction has changed or locked rows. False after an error.
    async fn ask_has_written(&self) -> bool {
        let asking = async {
            let statement = self.prepare(HAS_WRITTEN).await?;
            let row = self.connection.client.query_one(&statement, &[]).await;
            self.record_result(HAS_WRITTEN, row).await?.try_get(0)
        };
        asking.await.unwrap_or(false)
    }

    async fn record_result<T>(&self, sql: &str, done: Result<T, Error>) -> Result<T, Error> {
        match &done {
            Ok(_) => _ = self.unconfirmed.fetch_sub(1, Ordering::Relaxed),
            Err(error) => {
                self.connection.forget(sql);
                self.record_error(error).await;
            }
        }
        done
    }

    async fn record_error(&self, error: &Error) {
        if has_code(error, &SqlState::IN_FAILED_SQL_TRANSACTION) {
            // Yields so that a concurrent statement can record the error that aborted the transaction. If
            // this statement returned first, `try_join!` would drop the other one with its reply unread.
            tokio::task::yield_now().await;
        } else if let Some(cause) = error.as_db_error() {
            *self.abort_cause() = Some(Box::new(cause.clone()));
        }
    }

    fn abort_cause(&self) -> MutexGuard<'_, Option<Box<DbError>>> {
        self.abort_cause.lock()
    }
}

/// The driver `tokio-postgres`, which the library also uses for commits, aborts and recovery.
pub struct TokioPostgres {
    tls: Option<Tls>,
}

impl TokioPostgres {
    /// TLS for a new connection. None without TLS.
    pub(crate) async fn tls(&self) -> Result<Option<ClientConfig>, BoxError> {
        match &self.tls {
            Some(tls) => tls.config().await.map(Some),
            None => Ok(None),
        }
    }
}

impl Driver for TokioPostgres {
    type Connection = Sql;

    const DETECTS_CANCELLED_WAITS: bool = true;
    const ACCEPTS_HOSTADDR: bool = true;

    fn new(trust: Option<&Trust>) -> Result<Self, TlsError> {
        let tls = trust.map(Tls::new).transpose()?;
        Ok(Self { tls })
    }

    fn with_client_certificate(self, certificate: &ClientCertificate) -> Result<Self, TlsError> {
        let tls = self.tls.map(|tls| tls.with_client_certificate(certificate));
        Ok(Self {
            tls: tls.transpose()?,
        })
    }

    async fn connect(&self, config: &Config, is_pooled: bool) -> Result<Sql, BoxError> {
        let tls = self.tls().await?.map(MakeRustlsConnect::new);
        Ok(Sql {
            connection: Connection::open(config, tls, is_pooled).await?,
            // A placeholder, which is replaced before the first operation.
            transaction: TransactionId::new(Timestamp::from_unix_ms(0), 0),
            has_written: AtomicBool::new(false),
            watches_writes: false,
            unconfirmed: AtomicUsize::new(0),
            abort_cause: Mutex::default(),
        })
    }

    fn is_closed(sql: &Sql) -> bool {
        sql.connection.must_be_discarded()
    }

    async fn forget_statements(sql: &mut Sql) -> Result<(), BoxError> {
        sql.connection.forget_all();
        Ok(())
    }

    async fn run(sql: &mut Sql, statements: &str) -> Result<Vec<String>, BoxError> {
        Ok(last_row(&sql.connection.rows(statements).await?))
    }

    fn send(sql: &Sql, statements: &str) -> Option<PendingReply> {
        let rows = sql.connection.send(statements);
        Some(Box::pin(async { Ok(last_row(&rows.await?)) }))
    }

    fn cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<Cause<'a>> {
        if let Some(refusal) = db_error(error) {
            return Some(Cause::Server {
                code: Cow::Borrowed(refusal.code().code()),
                message: refusal.message(),
                table: refusal.table(),
            });
        }
        let error = error.downcast_ref::<Error>()?;
        // Other errors, such as a failed conversion, come from the service's code.
        let source = std::error::Error::source(error);
        let is_io = source.is_some_and(|source| source.is::<std::io::Error>());
        // A statement that cannot be encoded, as with a NUL, was never sent. The driver reveals the kind of
        // an error only in its text.
        let is_connection = error.is_closed() || (is_io && !error.to_string().starts_with("error encoding"));
        is_connection.then_some(Cause::Connection)
    }

    fn routine<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a str> {
        db_error(error)?.routine()
    }

    fn begun(sql: &mut Sql, transaction: TransactionId) {
        sql.transaction = transaction;
        sql.has_written = AtomicBool::new(false);
        sql.watches_writes = false;
        sql.unconfirmed = AtomicUsize::new(0);
        sql.abort_cause = Mutex::default();
    }

    fn take_abort_cause(sql: &mut Sql) -> Option<BoxError> {
        Some(sql.abort_cause().take()?)
    }

    fn watch_writes(sql: &mut Sql) {
        // Behind a pooler the question would need a round trip of its own, to be prepared.
        sql.watches_writes = !sql.connection.is_pooled;
    }

    fn has_written(sql: &Sql) -> bool {
        sql.has_written.load(Ordering::Relaxed) && sql.unconfirmed.load(Ordering::Relaxed) == 0
    }
}

/// Finds the server's error, either bare or inside the driver's `Error`. Wrappers such as `anyhow` and
/// `#[error(transparent)]` expose only the bare error.
fn db_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a DbError> {
    error
        .downcast_ref()
        .or_else(|| error.downcast_ref::<Error>()?.as_db_error())
}

fn last_row(rows: &[SimpleQueryRow]) -> Vec<String> {
    let columns = rows.last().map_or(0, SimpleQueryRow::len);
    let text = |index| column(rows.last(), index).to_owned();
    (0..columns).map(text).collect()
}

/// What the first word of a statement says about its changes.
enum StatementKind {
    /// It has changed the rows that it counts or returns.
    Write,
    /// It may combine several changes, and its result does not show them.
    With,
    /// It probably only reads. The library asks the server before the vote.
    Other,
}

impl StatementKind {
    fn of(sql: &str) -> Self {
        let verb = sql.split_whitespace().next().unwrap_or_default();
        let is = |word: &str| verb.eq_ignore_ascii_case(word);
        if ["insert", "update", "delete", "merge"].into_iter().any(is) {
            Self::Write
        } else if is("with") {
            Self::With
        } else {
            Self::Other
        }
    }
}
