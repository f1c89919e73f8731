//! The library's own statements on a service's connection. A [`Statement`] runs for each branch, so it is
//! prepared once for each session. An [`Echo`] proves that a reply belongs to the statement that was just
//! sent.

use std::ops::Deref;
use std::sync::LazyLock;

use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::literal;

use super::pool::Lease;
use crate::names::with_literals;

/// A statement with up to nine parameters, `$1` to `$9`.
pub(crate) struct Statement<S = LazyLock<String>> {
    /// The name in the server's sessions.
    pub(crate) name: &'static str,
    /// The types of its parameters.
    pub(crate) types: &'static str,
    pub(crate) sql: S,
}

impl<S: Deref<Target = String>> Statement<S> {
    /// Prepares the statement in the session of a direct connection, unless the session has it.
    pub(crate) async fn prepare<D: Driver>(&self, lease: &mut Lease<D::Connection>) -> Result<(), BoxError> {
        if !lease.is_pooled && !lease.statements.contains(&self.name) {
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
        self.prepare::<D>(lease).await?;
        Ok(self.call(lease, parameters))
    }

    /// Like [`with`](Self::with), after [`prepare`](Self::prepare).
    pub(crate) fn call<C>(&self, lease: &Lease<C>, parameters: &[&str]) -> String {
        if lease.is_pooled {
            // A pooler may run the next transaction in another session, which lacks the prepared statement.
            return with_literals(&self.sql, parameters);
        }
        let parameters: Vec<String> = parameters.iter().map(|parameter| literal(parameter)).collect();
        format!("execute {} ({})", self.name, parameters.join(", "))
    }
}

/// A sentinel text that this library selects along with its own statements, to verify that a reply belongs to
/// them.
///
/// sqlx does not count the reply to a `COPY` whose `finish` is dropped, and hands it to the next statement. A
/// commit would then seem to succeed before the server has answered it.
#[derive(Clone, Copy)]
pub(crate) struct Echo(pub(crate) &'static str);

impl Echo {
    /// The query that selects the sentinel. No other query may follow it.
    pub(crate) fn query(self) -> String {
        format!("select '{}'", self.0)
    }

    /// Fails unless the last row of a reply is the sentinel.
    pub(crate) fn check(self, reply: &[String]) -> Result<(), BoxError> {
        match reply == [self.0] {
            true => Ok(()),
            false => Err("the driver returned the reply to an earlier statement: the service has left a COPY unfinished".into()),
        }
    }
}
