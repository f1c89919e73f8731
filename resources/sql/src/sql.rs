//! The interface to the driver of a service: the calls that an outbox and an inbox make within the service's
//! SQL transaction.

use std::error::Error;

/// Any error.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A connection within an SQL transaction.
pub trait Sql: Send {
    /// The SQL dialect of the server.
    fn dialect(&self) -> Dialect;

    /// The id of this branch's distributed transaction, if the connection stores it. None on PostgreSQL,
    /// where the statements read it from the session setting `unanimo.transaction`.
    fn transaction_id(&self) -> Option<String> {
        None
    }

    /// Runs a statement, and returns the number of changed rows. Parameters are `$1`, `$2` … on PostgreSQL,
    /// and `?` on MariaDB. Drivers that can prepare the statement do so once for each connection.
    fn execute(
        &mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> impl Future<Output = Result<u64, BoxError>> + Send;
}

/// The SQL dialect of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MariaDB, or MySQL.
    MariaDb,
}

/// A parameter of a statement.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// `text`
    Text(&'a str),
    /// `text`, or null.
    OptionalText(Option<&'a str>),
    /// `bytea`, `longblob`
    Bytes(&'a [u8]),
    /// `bigint`
    Integer(i64),
}
