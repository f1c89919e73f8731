//! Adapters for `unanimo-postgres`: the SQL transaction of a branch or a reservation, and a consumer's own connections.

use std::path::PathBuf;
use std::sync::Arc;

use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row as SqlRow, SimpleQueryMessage, Statement};
use unanimo_postgres::{ConnectError, Connector, Sql as Branch};

use super::LAGGING_REPLY;
use super::pipeline::Pipeline;
use super::script::{self, Script};
use super::tokio_postgres::{StatementCache, parameters, typed};
use crate::database::{Column, Connection, Database, Row, begin_in_steps};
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

/// A service's PostgreSQL database, for a [`Consumer`](crate::Consumer) and its handler.
///
/// The server ends a handler's transaction that is idle for five minutes, or for `idle_in_transaction_session_timeout` if that is not zero.
/// Behind a pooler only that setting applies.
#[derive(Clone)]
pub struct PostgresConnector(Arc<Connector>);

impl PostgresConnector {
    /// Connects once, to check the settings. The connection string has the format of `unanimo-postgres`: `postgres://…`. A password in a
    /// file is read for each connection, so that a changed one needs no restart.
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
            pipeline: Pipeline::default(),
            connection: Arc::new(connection),
            statements: (!self.0.is_pooled()).then(StatementCache::default),
            named: Vec::new(),
            has_begun: false,
        })
    }
}

/// A connection of a [`PostgresConnector`], in whose transactions a handler can also store its effects.
///
/// After [`begin`](Connection::begin), a message of an [`Outbox`](crate::Outbox) is pipelined: the commit follows it without a round
/// trip. If writing the message fails, the connection's next call returns that error instead of running. After any error, including a
/// failed commit, call [`rollback`](Connection::rollback), or drop the connection.
pub struct PostgresConnection {
    // `pipeline` and `connection` are declared before `statements`, so that they are dropped first: the end of the session frees all
    // prepared statements without a message for each.
    pipeline: Pipeline,
    connection: Arc<Branch>,
    /// The prepared statements. `None` if the connection goes through a pooler, which may run the next transaction in another session.
    statements: Option<StatementCache>,
    /// The statements that scripts call, each prepared under its index in this list.
    named: Vec<&'static str>,
    /// Whether `begin` has opened a transaction, whose commit will read the reply to a pipelined statement.
    has_begun: bool,
}

/// The parameters of a service's statement.
type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

impl PostgresConnection {
    /// Runs a statement, and returns the number of rows that it changed. Statements are prepared once for each connection.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`], or the error of a pipelined message.
    pub async fn execute(&self, sql: &str, parameters: Parameters<'_>) -> Result<u64, Error> {
        Branch::execute(self.flush_pipeline().await?, sql, parameters).await
    }

    /// Runs a query, and returns its rows.
    ///
    /// # Errors
    ///
    /// As [`Client::query`], or the error of a pipelined message.
    pub async fn query(&self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<SqlRow>, Error> {
        self.flush_pipeline().await?.query(sql, parameters).await
    }

    /// Runs a query that has exactly one row.
    ///
    /// # Errors
    ///
    /// As [`Client::query_one`], or the error of a pipelined message.
    pub async fn query_one(&self, sql: &str, parameters: Parameters<'_>) -> Result<SqlRow, Error> {
        self.flush_pipeline().await?.query_one(sql, parameters).await
    }

    /// Runs a query that has one row or none.
    ///
    /// # Errors
    ///
    /// As [`Client::query_opt`], or the error of a pipelined message.
    pub async fn query_opt(&self, sql: &str, parameters: Parameters<'_>) -> Result<Option<SqlRow>, Error> {
        self.flush_pipeline().await?.query_opt(sql, parameters).await
    }

    /// Runs statements without parameters, separated by semicolons.
    ///
    /// # Errors
    ///
    /// As [`Client::batch_execute`], or the error of a pipelined message.
    pub async fn batch_execute(&self, sql: &str) -> Result<(), Error> {
        self.client().await?.batch_execute(sql).await
    }

    /// The driver's client, for everything else, such as `COPY`. Waits until a pipelined message is written.
    ///
    /// # Errors
    ///
    /// The error of that message.
    pub async fn client(&self) -> Result<&Client, Error> {
        Ok(self.flush_pipeline().await?.client())
    }

    async fn flush_pipeline(&self) -> Result<&Branch, Error> {
        self.pipeline.flush().await?;
        Ok(&self.connection)
    }

    /// The index of a statement in `named`. Prepares the statement if it is missing there.
    async fn prepare_named(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<usize, Error> {
        if let Some(index) = self.named.iter().position(|named| *named == statement) {
            return Ok(index);
        }
        let index = self.named.len();
        self.batch_execute(&script::prepare(index, statement, values))
            .await?;
        self.named.push(statement);
        Ok(index)
    }

    async fn prepare_cached(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<Option<Statement>, Error> {
        self.pipeline.flush().await?;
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
        let client = self.client().await?;
        Ok(match prepared {
            Some(prepared) => client.execute(&prepared, &parameters(values)).await?,
            // Sends statement and parameters together, because a pooler may use another session for each message outside of a
            // transaction.
            None => client.execute_typed(statement, &typed(values)).await?,
        })
    }

    async fn pipeline(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<(), BoxError> {
        match self.prepare_cached(statement, values).await? {
            Some(prepared) if self.has_begun => {
                Ok(self.pipeline.push(&self.connection, prepared, values).await?)
            }
            _ => Sql::execute(self, statement, values).await.map(drop),
        }
    }

    async fn flush(&mut self) -> Result<(), BoxError> {
        Ok(self.pipeline.flush().await?)
    }
}

impl Connection for PostgresConnection {
    fn owns_session(&self) -> bool {
        self.statements.is_some()
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        let prepared = self.prepare_cached(query, values).await?;
        let client = self.client().await?;
        rows(&match prepared {
            Some(prepared) => client.query(&prepared, &parameters(values)).await?,
            None => client.query_typed(query, &typed(values)).await?,
        })
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        self.batch_execute("begin").await?;
        self.has_begun = true;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        self.has_begun = false;
        // After a failed statement, a bare `commit` would roll back but report success. So another statement precedes the commit: the
        // pipelined one, or else `select 1`. The server rejects that statement, which exposes the failure.
        let (commit, statements) = match self.pipeline.is_empty() {
            true => ("select 1; commit", 2),
            false => ("commit", 1),
        };
        let committed = self.connection.client().simple_query(commit);
        check_reply(&self.pipeline.end_with(committed).await?, statements)
    }

    async fn rollback(&mut self) -> Result<(), BoxError> {
        self.has_begun = false;
        // Ignores the error of a pipelined message, because the rollback discards that message anyway.
        let _ = self.pipeline.flush().await;
        Ok(self.batch_execute("rollback").await?)
    }

    async fn forget_statements(&mut self) -> Result<(), BoxError> {
        self.connection.forget_statements();
        Ok(())
    }

    async fn begin_with(
        &mut self,
        statements: &[(&'static str, &[Value<'_>])],
    ) -> Result<Vec<u64>, BoxError> {
        if self.statements.is_none() {
            return begin_in_steps(self, statements).await;
        }
        let mut script = Script::default();
        script.push("begin");
        for &(statement, values) in statements {
            script.call(self.prepare_named(statement, values).await?, values);
        }
        let answers = self.client().await?.simple_query(script.text()).await?;
        self.has_begun = true;
        let rows = answers.into_iter().filter_map(|answer| match answer {
            SimpleQueryMessage::CommandComplete(rows) => Some(rows),
            _ => None,
        });
        // Skips the row count of `begin`.
        Ok(rows.skip(1).collect())
    }

    async fn commit_with(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<(), BoxError> {
        if self.statements.is_none() || !script::are_short(values) {
            self.pipeline(statement, values).await?;
            return self.commit().await;
        }
        let mut script = Script::default();
        script.call(self.prepare_named(statement, values).await?, values);
        script.push("commit");
        self.has_begun = false;
        let committed = self.connection.client().simple_query(script.text());
        check_reply(&self.pipeline.end_with(committed).await?, 2)
    }
}

/// Fails unless the reply to a commit covers this many statements. After a refused `COPY` the server sends an extra, empty reply, which the
/// driver gives to the next statement.
fn check_reply(reply: &[SimpleQueryMessage], statements: usize) -> Result<(), BoxError> {
    let is_complete =
        |message: &&SimpleQueryMessage| matches!(message, SimpleQueryMessage::CommandComplete(_));
    match reply.iter().filter(is_complete).count() == statements {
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
