//! The database of the services, PostgreSQL, MariaDB or MySQL, behind one type.
//!
//! The type is an enum and not a type parameter, which would compile the consumer of each broker once more.

use std::path::Path;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use unanimo_harness::{Flavor, MariaDbServer, PostgresServer, ServerError, SharedServer};
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_messages::{
    BoxError, Connection, Database, Dialect, MariaDbConnection, MariaDbConnector, PostgresConnection,
    PostgresConnector, Row, Sql, Value,
};
use unanimo_sql::Step;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum DatabaseKind {
    Postgres,
    /// With XA.
    Mariadb,
    /// With XA. `mysqld` has to be in PATH.
    Mysql,
}

/// Starts a database server for all services, in a folder that must not exist. Returns the URL of a database
/// that exists, and the server. Blocks.
pub(super) fn start_database(
    kind: DatabaseKind,
    folder: &Path,
) -> Result<(String, SharedServer), ServerError> {
    // Enough for the participants and consumers, plus connections of killed processes that the server has not
    // closed yet.
    let connections = "300";
    let flavor = match kind {
        DatabaseKind::Mariadb => Flavor::MariaDb,
        DatabaseKind::Mysql => Flavor::MySql,
        DatabaseKind::Postgres => {
            let settings = [
                ("max_connections", connections),
                ("max_prepared_transactions", "200"),
                ("shared_buffers", "32MB"),
            ];
            let server = PostgresServer::start(folder, &settings)?;
            return Ok((server.url("postgres"), server.into()));
        }
    };
    let server = MariaDbServer::start_as(flavor, folder, &[("max-connections", connections)])?;
    Ok((server.url("main"), server.into()))
}

#[derive(Clone)]
pub(super) enum AnyConnector {
    Postgres(PostgresConnector),
    MariaDb(MariaDbConnector),
}

pub(super) enum AnyConnection {
    Postgres(Box<PostgresConnection>),
    MariaDb(Box<MariaDbConnection>),
}

impl AnyConnector {
    pub(super) async fn new(url: &str) -> Result<Self, BoxError> {
        Ok(match url.starts_with("mysql:") {
            true => Self::MariaDb(MariaDbConnector::new(url, None, None)?),
            false => Self::Postgres(PostgresConnector::new(url, None).await?),
        })
    }
}

impl Database for AnyConnector {
    type Connection = AnyConnection;

    async fn connect(&self) -> Result<AnyConnection, BoxError> {
        Ok(match self {
            Self::Postgres(database) => AnyConnection::Postgres(Box::new(database.connect().await?)),
            Self::MariaDb(database) => AnyConnection::MariaDb(Box::new(database.connect().await?)),
        })
    }

    async fn owns_sessions(&self) -> Result<bool, BoxError> {
        match self {
            Self::Postgres(database) => database.owns_sessions().await,
            Self::MariaDb(database) => database.owns_sessions().await,
        }
    }
}

impl AnyConnection {
    pub(super) async fn open(url: &str) -> Result<Self, BoxError> {
        AnyConnector::new(url).await?.connect().await
    }

    /// Runs statements without parameters.
    pub(super) async fn run_script(&mut self, script: &str) -> Result<(), BoxError> {
        match self {
            Self::Postgres(sql) => sql.batch_execute(script).await?,
            Self::MariaDb(sql) => {
                for statement in script.split(';') {
                    mysql_async::prelude::Queryable::query_drop(&mut ***sql, statement).await?;
                }
            }
        }
        Ok(())
    }

    /// The result of a query for one count.
    pub(super) async fn count(&mut self, query: &'static str) -> Result<u64, BoxError> {
        let rows = self.query(query, &[]).await?;
        Ok(rows.first().ok_or("a count has no row")?.integer(0).try_into()?)
    }

    /// The number of prepared transactions in the whole server.
    pub(super) async fn count_prepared(&mut self) -> Result<u64, BoxError> {
        match self {
            Self::Postgres(_) => self.count("select count(*) from pg_prepared_xacts").await,
            Self::MariaDb(sql) => {
                let connection: &mut Conn = sql;
                let prepared =
                    mysql_async::prelude::Queryable::query::<mysql_async::Row, _>(connection, "xa recover");
                Ok(prepared.await?.len() as u64)
            }
        }
    }
}

/// The form of a statement for this connection: that for PostgreSQL, or that for MariaDB and MySQL.
pub(super) fn in_dialect(sql: &impl Sql, [postgres, mariadb]: [&'static str; 2]) -> &'static str {
    match sql.dialect() {
        Dialect::Postgres => postgres,
        Dialect::MariaDb => mariadb,
    }
}

/// Passes asynchronous methods of a trait on to the driver's connection.
macro_rules! delegate {
    ($owner:ident: $($name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {$(
        async fn $name(&mut self, $($argument: $kind),*) -> Result<$output, BoxError> {
            match self {
                Self::Postgres(sql) => Box::pin($owner::$name(&mut **sql, $($argument),*)).await,
                Self::MariaDb(sql) => Box::pin($owner::$name(&mut **sql, $($argument),*)).await,
            }
        }
    )*};
}

impl Sql for AnyConnection {
    fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::MariaDb(_) => Dialect::MariaDb,
        }
    }

    delegate! { Sql:
        execute(statement: &'static str, values: &[Value<'_>]) -> u64;
    }
}

// The methods with a default are passed on, too, because the drivers override them.
impl Connection for AnyConnection {
    fn owns_session(&self) -> bool {
        match self {
            Self::Postgres(sql) => sql.owns_session(),
            Self::MariaDb(sql) => sql.owns_session(),
        }
    }

    delegate! { Connection:
        query(query: &'static str, values: &[Value<'_>]) -> Vec<Row>;
        begin() -> ();
        commit() -> ();
        rollback() -> ();
        forget_statements() -> ();
        nest_transactions() -> ();
        execute_all(statements: &[Step<'_>]) -> ();
        reset_session() -> bool;
        begin_with(statements: &[(&'static str, &[Value<'_>])]) -> Vec<u64>;
        commit_with(statement: &'static str, values: &[Value<'_>]) -> ();
    }
}
