//! Statements that run for each branch, prepared once for each session.

use std::sync::LazyLock;

use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::literal;

use super::pool::Lease;
use crate::names::with_literals;

/// A statement with up to nine parameters, `$1` to `$9`.
pub(crate) struct Statement {
    /// The name in the server's sessions.
    pub(crate) name: &'static str,
    /// The types of its parameters.
    pub(crate) types: &'static str,
    pub(crate) sql: LazyLock<String>,
}

impl Statement {
    /// Prepares the statement in the session of a direct connection, unless the session has it.
    async fn prepare<D: Driver>(&self, lease: &mut Lease<D::Connection>) -> Result<(), BoxError> {
        if !lease.statements.contains(&self.name) {
            let prepare = format!("prepare {} ({}) as {}", self.name, self.types, *self.sql);
            D::run(&mut lease.connection, &prepare).await?;
            lease.statements.push(self.name);
        }
        Ok(())
    }

    /// Prepares the statement in the session if necessary, and returns the SQL that executes it with these
    /// parameters.
    pub(crate) async fn with<D: Driver>(
        &self,
        lease: &mut Lease<D::Connection>,
        parameters: &[&str],
    ) -> Result<String, BoxError> {
        if lease.is_pooled {
            // A pooler may run the next transaction in another session, which lacks the prepared statement.
            return Ok(with_literals(&self.sql, parameters));
        }
        self.prepare::<D>(lease).await?;
        let parameters: Vec<String> = parameters.iter().map(|parameter| literal(parameter)).collect();
        Ok(format!("execute {} ({})", self.name, parameters.join(", ")))
    }
}
