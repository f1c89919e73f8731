//! Adapters for the library's connections to MariaDB: the SQL transaction of a branch or a reservation, and a
//! consumer's own connections.

use std::mem::take;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Error};
use tokio::runtime::Handle;
use unanimo_values::error_chain;

use super::mysql_async::encode;
use crate::database::{Column, Connection, Database, EarlyEnd, Row, Step, split_script};
use crate::mariadb::checked::CheckedConnection;
use crate::mariadb::connection_string::ConnectError;
use crate::mariadb::connector::{Connector, SessionKey};
use crate::mariadb::sql::Sql as Branch;
use crate::sql::{BoxError, Dialect, Sql, Value};

/// Begins a transaction with a savepoint. Disables autocommit, which would commit any statements that a
/// handler runs after the server has rolled back. Such statements begin another transaction instead, whose
/// missing savepoint makes `COMMIT` fail.
const BEGIN: &str = "set @unanimo_autocommit = @@autocommit; set autocommit = 0; \
     start transaction; savepoint unanimo_transaction";

/// As [`BEGIN`], if the session's `autocommit` is already saved.
const BEGIN_AGAIN: &str = "set autocommit = 0; start transaction; savepoint unanimo_transaction";

const COMMIT: &str = "release savepoint unanimo_transaction; commit and no chain no release; \
     set autocommit = @unanimo_autocommit";

const ROLLBACK: &str = "rollback and no chain no release; set autocommit = @unanimo_autocommit";

/// The server's error code for a savepoint that does not exist.
const NO_SAVEPOINT: u16 = 1305;

impl Sql for Branch {
    fn dialect(&self) -> Dialect {
        Dialect::MariaDb
    }

    fn transaction_id(&self) -> Option<String> {
        Some(self.transaction().to_string())
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let connection: &mut Conn = self;
        connection.execute(statement, values).await
    }
}

/// A service's MariaDB or MySQL database, for consumers, sagas and the HTTP layer.
///
/// The server ends a transaction that is idle for five minutes, or for the server's
/// `idle_transaction_timeout` if that is set. MySQL closes any connection that is idle for five minutes.
#[derive(Clone)]
pub struct MariaDbConnector(Arc<Connector>);

impl MariaDbConnector {
    /// Takes a connection string of `unanimo-mariadb`: `mariadb://…`. `issuers` is a PEM file of trusted CA
    /// certificates, which replace those of the operating system. A password in a file is read for each
    /// connection, so that a changed one needs no restart.
    ///
    /// # Errors
    ///
    /// The connection string is wrong, or the certificates cannot be read.
    pub fn new(
        url: &str,
        issuers: Option<&Path>,
        password_file: Option<PathBuf>,
    ) -> Result<Self, ConnectError> {
        let connector = Connector::new(url, issuers, password_file)?;
        Ok(Self(Arc::new(connector)))
    }
}

impl Database for MariaDbConnector {
    type Connection = MariaDbConnection;

    async fn connect(&self) -> Result<MariaDbConnection, BoxError> {
        // Boxed, because the future of a login is large, and every caller's future would contain it.
        let (connection, key) = Box::pin(self.0.connect_killable()).await?;
        Ok(MariaDbConnection {
            connection: CheckedConnection::new(connection),
            connector: Arc::clone(&self.0),
            key,
            has_begun: false,
            has_failed: false,
        })
    }
}

/// A connection of a [`MariaDbConnector`], in whose transactions a handler can also store its effects.
///
/// [`begin`](Connection::begin) disables autocommit until [`commit`](Connection::commit) or
/// [`rollback`](Connection::rollback), so end the transaction with these, not with SQL. If the transaction
/// has already ended, as after a deadlock or the implicit commit of DDL, `commit` rolls back the later
/// statements, and returns an error. It also fails after an error in an unread result. It does not detect an
/// ignored error of a statement that runs directly on the [`Conn`]: MariaDB commits the remaining statements.
pub struct MariaDbConnection {
    connection: CheckedConnection,
    connector: Arc<Connector>,
    key: SessionKey,
    /// Whether `begin` was called since the last commit or rollback.
    has_begun: bool,
    /// Whether [`Sql::execute`] or [`Connection::query`] has failed since the transaction began: MariaDB
    /// would still commit the other statements. Statements that run directly on the [`Conn`] are not tracked.
    has_failed: bool,
}

impl Drop for MariaDbConnection {
    /// Kills the session if a statement may be running. The server does not notice a closed socket while it
    /// waits for a row lock, so abandoned sessions would keep their locks, and exhaust the server's
    /// connections.
    fn drop(&mut self) {
        if self.connection.may_be_running()
            && let Ok(runtime) = Handle::try_current()
        {
            let (connector, key) = (Arc::clone(&self.connector), self.key);
            runtime.spawn(async move {
                if let Err(error) = connector.kill(key).await {
                    tracing::debug!(error = error_chain(&*error), "abandoned session not killed");
                }
            });
        }
    }
}

impl Deref for MariaDbConnection {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        &self.connection
    }
}

impl DerefMut for MariaDbConnection {
    fn deref_mut(&mut self) -> &mut Conn {
        self.connection.lend()
    }
}

impl Sql for MariaDbConnection {
    fn dialect(&self) -> Dialect {
        Dialect::MariaDb
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        // An earlier failure belongs to a transaction that a statement has ended.
        self.has_failed &= self.connection.status_has_transaction() != Some(false);
        let done = self.connection.usable()?.execute(statement, values).await;
        self.has_failed |= done.is_err();
        done
    }
}

impl Connection for MariaDbConnection {
    fn owns_session(&self) -> bool {
        true
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        let (query, parameters) = encode(query, values);
        let found = self.connection.usable()?.exec(query, parameters).await;
        self.has_failed |= found.is_err();
        let rows: Vec<mysql_async::Row> = found?;
        let row = |row: mysql_async::Row| {
            let columns = row.unwrap().into_iter().map(column);
            columns.collect::<Result<_, _>>().map(Row)
        };
        rows.into_iter().map(row).collect()
    }

    async fn execute_all(&mut self, statements: &[Step<'_>]) -> Result<(), BoxError> {
        let (script, others) = split_script(statements);
        self.connection.drain().await?;
        if let Some(script) = script {
            self.connection.run(&script).await?;
        }
        for &(statement, values) in others {
            self.execute(statement, values).await?;
        }
        Ok(())
    }

    async fn reset_session(&mut self) -> Result<bool, BoxError> {
        self.connection.check_replies().await?;
        (self.has_begun, self.has_failed) = (false, false);
        Ok(self.key.reset(self.connection.usable()?).await?)
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        // Checks explicitly that the driver is not returning replies to earlier statements. A reply's
        // transaction status cannot reveal that here, because the service may have begun and ended
        // transactions of its own.
        self.connection.check_replies().await?;
        let begin = if self.has_begun { BEGIN_AGAIN } else { BEGIN };
        self.has_begun = true;
        self.has_failed = false;
        Ok(self.connection.run(begin).await.map(drop)?)
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        if self.has_failed {
            self.rollback().await?;
            return Err(
                "a statement of the transaction has failed, so all of its changes are rolled back".into(),
            );
        }
        if let Err(unread) = self.connection.drain().await {
            let _ = self.rollback().await;
            return Err(unread.into());
        }
        let commit = if self.has_begun { COMMIT } else { "commit" };
        let Err(error) = self.connection.run(commit).await else {
            self.has_begun = false;
            return Ok(());
        };
        let error = match error {
            Error::Server(error) if error.code == NO_SAVEPOINT => {
                let has_lost_statements = self.connection.is_in_transaction().await.unwrap_or(true);
                EarlyEnd { has_lost_statements }.into()
            }
            error => error.into(),
        };
        // The rollback fails if the connection is lost, which the commit's error already reports.
        let _ = self.rollback().await;
        Err(error)
    }

    async fn rollback(&mut self) -> Result<(), BoxError> {
        // An unread error would keep the driver from sending the rollback, and the next `begin` would commit.
        let _ = self.connection.drain().await;
        self.has_failed = false;
        let rollback = if take(&mut self.has_begun) {
            ROLLBACK
        } else {
            "rollback"
        };
        Ok(self.connection.run(rollback).await.map(drop)?)
    }
}

fn column(value: mysql_async::Value) -> Result<Column, BoxError> {
    match value {
        mysql_async::Value::NULL => Ok(Column::Null),
        mysql_async::Value::Bytes(bytes) => Ok(Column::Bytes(bytes.into())),
        mysql_async::Value::Int(number) => Ok(Column::Integer(number)),
        mysql_async::Value::UInt(number) => Ok(Column::Integer(number.try_into()?)),
        other => Err(format!("a column is neither text nor an integer: {other:?}").into()),
    }
}
