//! The differences between the versions of sqlx.

use sqlx::postgres::PgConnectOptions;
use sqlx::{RawSql, raw_sql};
use unanimo_postgres::BoxError;

/// Whether sqlx checks the server's certificate against `hostaddr` if the connection string has both `host`
/// and `hostaddr`.
pub(crate) const VERIFIES_HOSTADDR: bool = true;

pub(crate) fn parse(url: &str) -> Result<PgConnectOptions, BoxError> {
    Ok(url.parse()?)
}

pub(crate) fn simple_query(statements: &str) -> RawSql<'_> {
    raw_sql(statements)
}
