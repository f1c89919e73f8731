//! The interface to a service's database, for a consumer's own connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::timeout;

use crate::sql::{BoxError, Sql, Value};

/// A service's database.
pub trait Database: Send + Sync + 'static {
    /// The driver's connection type.
    type Connection: Connection;

    /// Opens a connection, with the current password.
    ///
    /// # Errors
    ///
    /// The server cannot be reached, or refuses the connection.
    fn connect(&self) -> impl Future<Output = Result<Self::Connection, BoxError>> + Send;

    /// Whether each connection has its own server session, for a driver whose connections [cannot
    /// tell](Connection::owns_session). A pool asks once.
    ///
    /// # Errors
    ///
    /// The server cannot be reached.
    fn owns_sessions(&self) -> impl Future<Output = Result<bool, BoxError>> + Send {
        async { Ok(false) }
    }
}

impl<D: Database> Database for Arc<D> {
    type Connection = D::Connection;

    async fn connect(&self) -> Result<D::Connection, BoxError> {
        D::connect(self).await
    }

    async fn owns_sessions(&self) -> Result<bool, BoxError> {
        D::owns_sessions(self).await
    }
}

/// A statement with its parameters.
pub type Step<'a> = (&'static str, &'a [Value<'a>]);

/// A connection that begins and commits its own SQL transactions. Dropping it rolls back what is not
/// committed.
pub trait Connection: Sql + 'static {
    /// Whether this connection has its own server session, so that session settings persist. Behind a pooler,
    /// connections share sessions.
    fn owns_session(&self) -> bool {
        false
    }

    /// Runs a query, whose parameters are those of [`Sql::execute`].
    fn query(
        &mut self,
        query: &'static str,
        values: &[Value<'_>],
    ) -> impl Future<Output = Result<Vec<Row>, BoxError>> + Send;

    /// Begins an SQL transaction.
    fn begin(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Commits. Returns an error if a statement of the transaction has failed, even on servers that roll back
    /// in that case but report success.
    fn commit(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Rolls back, even after a failed statement.
    fn rollback(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send {
        async move { self.execute("rollback", &[]).await.map(drop) }
    }

    /// Clears the cache of prepared statements, which a migration may have invalidated. Also works after a
    /// failed statement. The default is for drivers that replace such a statement themselves.
    fn forget_statements(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }

    /// Makes the driver's own `begin` open a savepoint from here on, so that a handler that uses the driver's
    /// transaction API cannot commit the enclosing transaction. Call this method outside of a transaction,
    /// before each handler. The default is for drivers that do not count open transactions.
    fn nest_transactions(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }

    /// Runs statements in order, and returns the first error. A driver may pipeline them, so later ones may
    /// run after a failure.
    fn execute_all(&mut self, statements: &[Step<'_>]) -> impl Future<Output = Result<(), BoxError>> + Send {
        async move {
            for &(statement, values) in statements {
                self.execute(statement, values).await?;
            }
            Ok(())
        }
    }

    /// On MariaDB and MySQL, discards the session's variables, temporary tables and locks
    /// (`COM_RESET_CONNECTION`), and repeats the set-up of the login. Returns false if the driver cannot, as
    /// by default. Then each transaction that is lent to a service's code costs a login.
    fn reset_session(&mut self) -> impl Future<Output = Result<bool, BoxError>> + Send {
        async { Ok(false) }
    }

    /// Begins an SQL transaction, executes `statements` in it, and returns what [`Sql::execute`] would for
    /// each. A driver may pipeline them, so they must change nothing: they may run although the `begin` has
    /// failed. Drop the connection after an error.
    fn begin_with(
        &mut self,
        statements: &[(&'static str, &[Value<'_>])],
    ) -> impl Future<Output = Result<Vec<u64>, BoxError>> + Send {
        begin_in_steps(self, statements)
    }

    /// Executes the last statement of an SQL transaction, and commits if it succeeds. A driver may pipeline
    /// both. Drop the connection after an error.
    fn commit_with(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        async move {
            self.execute(statement, values).await?;
            self.commit().await
        }
    }
}

/// The error of a [`Connection::commit`] whose transaction had ended already.
#[derive(Debug, Error)]
#[error(
    "the transaction has ended before its commit: a deadlock has rolled it back, or a statement has ended it"
)]
pub struct EarlyEnd {
    /// Whether later statements have begun another transaction, which is rolled back.
    pub has_lost_statements: bool,
}

/// Implements [`Connection::begin_with`] with a round trip for each statement.
pub(crate) async fn begin_in_steps<C: Connection + ?Sized>(
    connection: &mut C,
    statements: &[(&'static str, &[Value<'_>])],
) -> Result<Vec<u64>, BoxError> {
    connection.begin().await?;
    let mut rows = Vec::with_capacity(statements.len());
    for &(statement, values) in statements {
        rows.push(connection.execute(statement, values).await?);
    }
    Ok(rows)
}

/// Joins the leading statements without parameters, which a driver can send as one text. Also returns the
/// other statements.
#[allow(dead_code, reason = "each driver is behind a feature")]
pub(crate) fn split_script<'a, 'b>(statements: &'a [Step<'b>]) -> (Option<String>, &'a [Step<'b>]) {
    let plain = statements.iter().take_while(|(_, values)| values.is_empty());
    let plain: Vec<&str> = plain.map(|(statement, _)| *statement).collect();
    (
        (!plain.is_empty()).then(|| plain.join("; ")),
        &statements[plain.len()..],
    )
}

/// Runs database work with a timeout, after which the work is dropped.
pub async fn with_timeout<T, E: Into<BoxError>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, BoxError> {
    match timeout(limit, work).await {
        Ok(done) => done.map_err(Into::into),
        Err(_) => Err(format!("the database did not answer within {limit:?}").into()),
    }
}

/// A row of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row(pub Vec<Column>);

/// A column of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Column {
    /// `null`
    Null,
    /// Any text or binary type. Text is UTF-8.
    Bytes(Bytes),
    /// Any integer type.
    Integer(i64),
}

impl Row {
    /// An integer; 0 if the column is null, missing or not an integer.
    pub fn integer(&self, index: usize) -> i64 {
        match self.0.get(index) {
            Some(Column::Integer(number)) => *number,
            _ => 0,
        }
    }

    /// Bytes; none if the column is null, missing or an integer.
    pub fn bytes(&self, index: usize) -> Option<Bytes> {
        match self.0.get(index) {
            Some(Column::Bytes(bytes)) => Some(bytes.clone()),
            _ => None,
        }
    }

    /// A text; none if the column is null, missing or an integer.
    pub fn text(&self, index: usize) -> Option<String> {
        let bytes = self.bytes(index)?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}
