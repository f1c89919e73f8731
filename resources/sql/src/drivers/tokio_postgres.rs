//! Adapters for `tokio-postgres`: a client within a transaction, or its [`Transaction`].

use std::collections::HashMap;

use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Statement, Transaction};

use crate::sql::{BoxError, Dialect, Sql, Value};

/// Caches the prepared statements of a `tokio_postgres::Client`, which has no cache. Otherwise the server
/// would plan a statement for each execution.
///
/// Use one cache for each client.
/// `Outbox::send` takes `&mut statements.of(transaction.client())`.
#[derive(Default)]
pub struct StatementCache {
    statements: HashMap<&'static str, Statement>,
}

/// A client within a transaction, with its prepared statements.
pub struct CachingClient<'a> {
    client: &'a Client,
    statements: &'a mut HashMap<&'static str, Statement>,
}

impl StatementCache {
    /// Combines the cache with its client.
    pub fn of<'a>(&'a mut self, client: &'a Client) -> CachingClient<'a> {
        let statements = &mut self.statements;
        CachingClient { client, statements }
    }
}

impl CachingClient<'_> {
    /// Prepares the statement for parameters of these types, unless it is cached.
    pub(super) async fn prepare_cached(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<Statement, Error> {
        if let Some(prepared) = self.statements.get(statement) {
            return Ok(prepared.clone());
        }
        let types: Vec<Type> = typed(values).into_iter().map(|(_, kind)| kind).collect();
        let prepared = self.client.prepare_typed(statement, &types).await?;
        self.statements.insert(statement, prepared.clone());
        Ok(prepared)
    }
}

impl Sql for CachingClient<'_> {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let prepared = self.prepare_cached(statement, values).await?;
        Ok(self.client.execute(&prepared, &parameters(values)).await?)
    }
}

/// Sends statement and parameters in one round trip.
impl Sql for Client {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(self.execute_typed(statement, &typed(values)).await?)
    }
}

impl Sql for &Client {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(self.execute_typed(statement, &typed(values)).await?)
    }
}

impl Sql for Transaction<'_> {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(self.execute_typed(statement, &typed(values)).await?)
    }
}

/// The parameters without their types, which are part of the prepared statement.
pub(super) fn parameters<'a>(values: &'a [Value<'a>]) -> Vec<&'a (dyn ToSql + Sync)> {
    typed(values).into_iter().map(|(value, _)| value).collect()
}

pub(super) fn typed<'a>(values: &'a [Value<'a>]) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    let typed = |value: &'a Value<'a>| -> (&'a (dyn ToSql + Sync), Type) {
        match value {
            Value::Text(text) => (text, Type::TEXT),
            Value::OptionalText(text) => (text, Type::TEXT),
            Value::Bytes(bytes) => (bytes, Type::BYTEA),
            Value::Integer(integer) => (integer, Type::INT8),
        }
    };
    values.iter().map(typed).collect()
}
