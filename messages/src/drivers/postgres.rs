//! `unanimo-postgres`: the SQL transaction of a branch or a reservation, and a consumer's own connections.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::try_join;
use tokio_postgres::types::Type;
use tokio_postgres::{Error, Row as SqlRow, SimpleQueryMessage, Statement};
use unanimo_postgres::{ConnectError, Connector, Sql as Branch};

use super::script::{self, Script};
use super::tokio_postgres::{StatementCache, parameters, typed};
use crate::database::{Column, Connection, Database, Row, begin_in_steps};
use crate::sql::{BoxError, Dialect, Sql, Value};

impl Sql for Branch {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(Branch::execute(self, statement, &parameters(values)).await?)
    }
}

/// A service's PostgreSQL database, for a [`Consumer`](crate::Consumer) and its handler.
#[derive(Clone)]
pub struct PostgresConnector(Arc<Connector>);

impl PostgresConnector {
    /// Connects once, to check the settings. The connection string is one of `unanimo-postgres`: `postgres://…`. A password in a file is
    /// read for each connection, so that a changed one needs no restart.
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
        Ok(PostgresConnection {
            connection: self.0.connect().await?,
            statements: (!self.0.is_pooled()).then(StatementCache::default),
            named: Vec::new(),
        })
    }
}

/// A connection of a [`PostgresConnector`], in whose transactions a handler can also store its effects.
pub struct PostgresConnection {
    // Declared before `statements`, so that it is dropped first: the end of the session frees all prepared statements without a message
    // for each.
    connection: Branch,
    /// The prepared statements. None through a pooler, which may run the next transaction in another session.
    statements: Option<StatementCache>,
    /// The statements that scripts call, each prepared under its index in this list.
    named: Vec<&'static str>,
}

impl PostgresConnection {
    /// The index of a statement in `named`. Prepares the statement if it is missing there.
    async fn named(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<usize, Error> {
        if let Some(index) = self.named.iter().position(|named| *named == statement) {
            return Ok(index);
        }
        let index = self.named.len();
        self.client()
            .batch_execute(&script::prepare(index, statement, values))
            .await?;
        self.named.push(statement);
        Ok(index)
    }

    /// Runs a script. Returns the number of rows that each statement found or changed.
    async fn run(&mut self, script: &Script) -> Result<Vec<u64>, Error> {
        let answers = self.client().simple_query(script.text()).await?;
        let rows = answers.into_iter().filter_map(|answer| match answer {
            SimpleQueryMessage::CommandComplete(rows) => Some(rows),
            _ => None,
        });
        Ok(rows.collect())
    }

    async fn prepared(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<Option<Statement>, Error> {
        let Some(statements) = &mut self.statements else {
            return Ok(None);
        };
        let mut client = statements.of(self.connection.client());
        client.prepared(statement, values).await.map(Some)
    }
}

impl Deref for PostgresConnection {
    type Target = Branch;

    fn deref(&self) -> &Branch {
        &self.connection
    }
}

impl Sql for PostgresConnection {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let changed = match self.prepared(statement, values).await? {
            Some(prepared) => self.client().execute(&prepared, &parameters(values)).await?,
            // Sends statement and parameters together, because a pooler may use another session for each message outside of a
            // transaction.
            None => self.client().execute_typed(statement, &typed(values)).await?,
        };
        Ok(changed)
    }
}

impl Connection for PostgresConnection {
    fn owns_session(&self) -> bool {
        self.statements.is_some()
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        let found = match self.prepared(query, values).await? {
            Some(prepared) => self.client().query(&prepared, &parameters(values)).await?,
            None => self.client().query_typed(query, &typed(values)).await?,
        };
        rows(&found)
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        Ok(self.client().batch_execute("begin").await?)
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        // After a failed statement the server refuses the `select`, and so the commit. A commit alone would roll back, and report
        // success.
        Ok(self.client().batch_execute("select 1; commit").await?)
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
            script.call(self.named(statement, values).await?, values);
        }
        // The first number is that of `begin`.
        Ok(self.run(&script).await?.into_iter().skip(1).collect())
    }

    async fn commit_with(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let Some(prepared) = self.prepared(statement, values).await? else {
            let changed = self.execute(statement, values).await?;
            self.commit().await?;
            return Ok(changed);
        };
        // Not a script, because its text contains the values: the server logs the text after an error, and shows it in
        // `pg_stat_activity`.
        let (client, parameters) = (self.client(), parameters(values));
        let changed = client.execute(&prepared, &parameters);
        // The client sends a statement when its future is first polled, and `try_join` polls in order. If the first cannot be sent, the
        // commit is not polled. After a failed statement the server rolls back instead of committing.
        let (changed, ()) = try_join(changed, client.batch_execute("commit")).await?;
        Ok(changed)
    }

    async fn commit_with_literals(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<u64, BoxError> {
        if self.statements.is_none() || !script::are_short(values) {
            return self.commit_with(statement, values).await;
        }
        let mut script = Script::default();
        script.call(self.named(statement, values).await?, values);
        script.push("commit");
        let changed = self.run(&script).await?.first().copied();
        Ok(changed.ok_or("the server did not answer each statement")?)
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
