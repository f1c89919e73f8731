//! Adapters for the library's connections to PostgreSQL: the SQL transaction of a branch or a reservation,
//! and a consumer's own connections.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::{try_join, try_join_all};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row as SqlRow, SimpleQueryMessage, Statement};

use super::LAGGING_REPLY;
use super::tokio_postgres::{StatementCache, parameters, typed};
use crate::database::{Column, Connection, Database, Row, Step, split_script};
use crate::postgres::connector::{ConnectError, Connector};
use crate::postgres::sql::Sql as Branch;
use crate::sql::{BoxError, Dialect, Sql, Value};

/// Releases the locks of a paused process, whose kernel keeps answering the server's keepalive probes.
const DEFAULT_IDLE_TIMEOUT: &str = "select set_config('idle_in_transaction_session_timeout', '5min', false) \
                                    where current_setting('idle_in_transaction_session_timeout') = '0'";

impl Sql for Branch {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(Branch::execute(self, statement, &parameters(values)).await?)
    }
}

/// A service's PostgreSQL database, for consumers, sagas and the HTTP layer.
///
/// The server ends a handler's transaction that is idle for five minutes, or for
/// `idle_in_transaction_session_timeout` if that is not zero. Behind a pooler only that setting applies.
#[derive(Clone)]
pub struct PostgresConnector(Arc<Connector>);

impl PostgresConnector {
    /// Connects once, to check the settings. The connection string has the format of `unanimo-postgres`:
    /// `postgres://…`. A password in a file is read for each connection, so that a changed one needs no
    /// restart.
    ///
    /// # Errors
    ///
    /// The connection string is wrong, or the server cannot be reached.
    pub async fn new(url: &str, password_file: Option<PathBuf>) -> Result<Self, ConnectError> {
        let connector = Connector::new(url, password_file, "unanimo-consumer").await?;
        Ok(Self(Arc::new(connector)))
    }
}

impl Database for PostgresConnector {
    type Connection = PostgresConnection;

    async fn connect(&self) -> Result<PostgresConnection, BoxError> {
        // Boxed, because the future of a login is large, and every caller's future would contain it.
        let connection = Box::pin(self.0.connect()).await?;
        if !self.0.is_pooled() {
            connection.client().batch_execute(DEFAULT_IDLE_TIMEOUT).await?;
        }
        Ok(PostgresConnection {
            connection,
            statements: (!self.0.is_pooled()).then(StatementCache::default),
        })
    }
}

/// A connection of a [`PostgresConnector`], in whose transactions a handler can also store its effects.
///
/// After any error, including a failed commit, call [`rollback`](Connection::rollback), or drop the
/// connection.
pub struct PostgresConnection {
    // Declared before `statements`, so that it is dropped first: the end of the session frees all prepared
    // statements without a message for each.
    connection: Branch,
    /// The prepared statements. `None` if the connection goes through a pooler, which may run the next
    /// transaction in another session.
    statements: Option<StatementCache>,
}

/// The parameters of a service's statement.
type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

impl PostgresConnection {
    /// Runs a statement, and returns the number of rows that it changed. Statements are prepared once for
    /// each connection.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`].
    pub async fn execute(&self, sql: &str, parameters: Parameters<'_>) -> Result<u64, Error> {
        Branch::execute(&self.connection, sql, parameters).await
    }

    /// Runs a query, and returns its rows.
    ///
    /// # Errors
    ///
    /// As [`Client::query`].
    pub async fn query(&self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<SqlRow>, Error> {
        self.connection.query(sql, parameters).await
    }

    /// Runs a query that has exactly one row.
    ///
    /// # Errors
    ///
    /// As [`Client::query_one`].
    pub async fn query_one(&self, sql: &str, parameters: Parameters<'_>) -> Result<SqlRow, Error> {
        self.connection.query_one(sql, parameters).await
    }

    /// Runs a query that has one row or none.
    ///
    /// # Errors
    ///
    /// As [`Client::query_opt`].
    pub async fn query_opt(&self, sql: &str, parameters: Parameters<'_>) -> Result<Option<SqlRow>, Error> {
        self.connection.query_opt(sql, parameters).await
    }

    /// Runs statements without parameters, separated by semicolons.
    ///
    /// # Errors
    ///
    /// As [`Client::batch_execute`].
    pub async fn batch_execute(&self, sql: &str) -> Result<(), Error> {
        self.connection.client().batch_execute(sql).await
    }

    /// The driver's client, for everything else, such as `COPY`.
    ///
    /// # Errors
    ///
    /// None with this driver.
    pub async fn client(&self) -> Result<&Client, Error> {
        Ok(self.connection.client())
    }

    /// Runs statements in one round trip, and returns their row counts. The driver sends each request when
    /// its future is first polled, so they keep their order.
    async fn pipeline(&mut self, statements: &[Step<'_>]) -> Result<Vec<u64>, BoxError> {
        let (script, others) = split_script(statements);
        let mut prepared = Vec::with_capacity(others.len());
        for &(statement, values) in others {
            prepared.push(self.prepare_cached(statement, values).await?);
        }
        let client = self.connection.client();
        let executions = others
            .iter()
            .zip(&prepared)
            .map(|(&(statement, values), prepared)| execute(client, statement, prepared.as_ref(), values));
        let reply = async {
            match &script {
                Some(script) => client.simple_query(script).await,
                None => Ok(Vec::new()),
            }
        };
        let (reply, rows) = match self.statements {
            Some(_) => try_join(reply, try_join_all(executions)).await?,
            // Step by step: if the script fails outside of a transaction, a pooler could run the rest in
            // another client's session.
            None => (reply.await?, try_join_all(executions).await?),
        };
        check_reply(&reply, statements.len() - others.len())?;
        Ok(row_counts(&reply).chain(rows).collect())
    }

    async fn prepare_cached(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<Option<Statement>, Error> {
        let Some(statements) = &mut self.statements else {
            return Ok(None);
        };
        let mut client = statements.of(self.connection.client());
        client.prepare_cached(statement, values).await.map(Some)
    }
}

impl Sql for PostgresConnection {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let prepared = self.prepare_cached(statement, values).await?;
        Ok(execute(self.connection.client(), statement, prepared.as_ref(), values).await?)
    }
}

impl Connection for PostgresConnection {
    fn owns_session(&self) -> bool {
        self.statements.is_some()
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        let prepared = self.prepare_cached(query, values).await?;
        let client = self.connection.client();
        rows(&match prepared {
            Some(prepared) => client.query(&prepared, &parameters(values)).await?,
            None => client.query_typed(query, &typed(values)).await?,
        })
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        Ok(self.batch_execute("begin").await?)
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        // After a failed statement, a bare `commit` would roll back but report success. The server rejects
        // the `select`, which exposes the failure.
        check_reply(
            &self.connection.client().simple_query("select 1; commit").await?,
            2,
        )
    }

    async fn rollback(&mut self) -> Result<(), BoxError> {
        Ok(self.batch_execute("rollback").await?)
    }

    async fn forget_statements(&mut self) -> Result<(), BoxError> {
        self.connection.forget_statements();
        Ok(())
    }

    async fn execute_all(&mut self, statements: &[Step<'_>]) -> Result<(), BoxError> {
        self.pipeline(statements).await.map(drop)
    }

    async fn begin_with(
        &mut self,
        statements: &[(&'static str, &[Value<'_>])],
    ) -> Result<Vec<u64>, BoxError> {
        let begin: [Step<'_>; 1] = [("begin", &[])];
        let rows = self.pipeline(&[&begin, statements].concat()).await?;
        Ok(rows.into_iter().skip(1).collect())
    }

    async fn commit_with(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<(), BoxError> {
        let Some(statement) = self.prepare_cached(statement, values).await? else {
            Sql::execute(self, statement, values).await?;
            return self.commit().await;
        };
        // If the statement fails, the server answers the commit with a rollback.
        let (client, values) = (self.connection.client(), parameters(values));
        let (_, reply) = try_join(client.execute(&statement, &values), client.simple_query("commit")).await?;
        check_reply(&reply, 1)
    }
}

async fn execute(
    client: &Client,
    statement: &str,
    prepared: Option<&Statement>,
    values: &[Value<'_>],
) -> Result<u64, Error> {
    match prepared {
        Some(prepared) => client.execute(prepared, &parameters(values)).await,
        // Sends statement and parameters together, because a pooler may use another session for each message
        // outside of a transaction.
        None => client.execute_typed(statement, &typed(values)).await,
    }
}

fn row_counts(reply: &[SimpleQueryMessage]) -> impl Iterator<Item = u64> {
    reply.iter().filter_map(|message| match message {
        SimpleQueryMessage::CommandComplete(rows) => Some(*rows),
        _ => None,
    })
}

/// Fails unless a reply covers this many statements. After a refused `COPY` the server sends an extra, empty
/// reply, which the driver gives to the next statement.
fn check_reply(reply: &[SimpleQueryMessage], statements: usize) -> Result<(), BoxError> {
    match row_counts(reply).count() == statements {
        true => Ok(()),
        false => Err(LAGGING_REPLY.into()),
    }
}

fn rows(found: &[SqlRow]) -> Result<Vec<Row>, BoxError> {
    let row = |row: &SqlRow| {
        let columns = (0..row.len()).map(|index| column(row, index));
        columns.collect::<Result<_, _>>().map(Row)
    };
    found.iter().map(row).collect()
}

fn column(row: &SqlRow, index: usize) -> Result<Column, BoxError> {
    let integer = |number: Option<i64>| number.map(Column::Integer);
    let column = match *row.columns()[index].type_() {
        Type::INT2 => integer(row.try_get::<_, Option<i16>>(index)?.map(i64::from)),
        Type::INT4 => integer(row.try_get::<_, Option<i32>>(index)?.map(i64::from)),
        Type::INT8 => integer(row.try_get(index)?),
        Type::BYTEA => row
            .try_get::<_, Option<Vec<u8>>>(index)?
            .map(|bytes| Column::Bytes(bytes.into())),
        _ => row
            .try_get::<_, Option<String>>(index)?
            .map(|text| Column::Bytes(text.into())),
    };
    Ok(column.unwrap_or(Column::Null))
}
