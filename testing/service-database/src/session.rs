//! Connections to PostgreSQL or MariaDB, for tests that run on both.

use mysql_async::prelude::Queryable as _;
use unanimo_messages::{
    BoxError, Connection, Database, Dialect, MariaDbConnection, MariaDbConnector, PostgresConnection,
    PostgresConnector, Row, Sql, Value,
};

use crate::servers::connect_with_retry;

/// A service's database.
#[derive(Clone)]
pub enum Service {
    /// A database of PostgreSQL.
    Postgres(PostgresConnector),
    /// A database of MariaDB or MySQL.
    MariaDb(MariaDbConnector),
}

/// A connection to a [`Service`].
pub enum Session {
    /// A connection to PostgreSQL.
    Postgres(PostgresConnection),
    /// A connection to MariaDB or MySQL.
    MariaDb(MariaDbConnection),
}

impl Service {
    /// The database with this URL, whose scheme selects the driver.
    pub async fn new(url: &str) -> Self {
        match url.starts_with("postgres") {
            true => Self::Postgres(PostgresConnector::new(url, None).await.unwrap()),
            false => Self::MariaDb(MariaDbConnector::new(url, None, None).unwrap()),
        }
    }
}

impl Database for Service {
    type Connection = Session;

    async fn connect(&self) -> Result<Session, BoxError> {
        Ok(match self {
            Self::Postgres(database) => Session::Postgres(database.connect().await?),
            Self::MariaDb(database) => Session::MariaDb(connect_with_retry(|| database.connect()).await?),
        })
    }
}

impl Session {
    /// Runs statements without parameters.
    pub async fn run(&mut self, statements: &str) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => Ok(connection.batch_execute(statements).await?),
            Self::MariaDb(connection) => Ok(connection.query_drop(statements).await?),
        }
    }
}

impl Sql for Session {
    fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(connection) => connection.dialect(),
            Self::MariaDb(connection) => connection.dialect(),
        }
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        match self {
            Self::Postgres(connection) => Sql::execute(connection, statement, values).await,
            Self::MariaDb(connection) => connection.execute(statement, values).await,
        }
    }
}

impl Connection for Session {
    fn owns_session(&self) -> bool {
        match self {
            Self::Postgres(connection) => connection.owns_session(),
            Self::MariaDb(connection) => connection.owns_session(),
        }
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        match self {
            Self::Postgres(connection) => Connection::query(connection, query, values).await,
            Self::MariaDb(connection) => Connection::query(connection, query, values).await,
        }
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => connection.begin().await,
            Self::MariaDb(connection) => connection.begin().await,
        }
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => connection.commit().await,
            Self::MariaDb(connection) => connection.commit().await,
        }
    }

    async fn rollback(&mut self) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => connection.rollback().await,
            Self::MariaDb(connection) => connection.rollback().await,
        }
    }

    async fn execute_all(&mut self, statements: &[(&'static str, &[Value<'_>])]) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => connection.execute_all(statements).await,
            Self::MariaDb(connection) => connection.execute_all(statements).await,
        }
    }

    async fn reset_session(&mut self) -> Result<bool, BoxError> {
        match self {
            Self::Postgres(connection) => connection.reset_session().await,
            Self::MariaDb(connection) => connection.reset_session().await,
        }
    }

    async fn begin_with(
        &mut self,
        statements: &[(&'static str, &[Value<'_>])],
    ) -> Result<Vec<u64>, BoxError> {
        match self {
            Self::Postgres(connection) => connection.begin_with(statements).await,
            Self::MariaDb(connection) => connection.begin_with(statements).await,
        }
    }

    async fn commit_with(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<(), BoxError> {
        match self {
            Self::Postgres(connection) => connection.commit_with(statement, values).await,
            Self::MariaDb(connection) => connection.commit_with(statement, values).await,
        }
    }
}
