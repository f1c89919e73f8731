//! The differences between the versions of sqlx.

use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, RawSql, raw_sql};
use unanimo_postgres::BoxError;

/// Whether sqlx checks the server's certificate against `hostaddr` if the connection string has both `host`
/// and `hostaddr`.
pub(crate) const VERIFIES_HOSTADDR: bool = false;

pub(crate) fn parse(url: &str) -> Result<PgConnectOptions, BoxError> {
    // This version of sqlx gives the environment variable priority over the host in the URL.
    if !url.contains("hostaddr=") && std::env::var_os("PGHOSTADDR").is_some() {
        return Err(
            "sqlx would connect to PGHOSTADDR, not to the host in the connection string: unset it".into(),
        );
    }
    Ok(url.parse()?)
}

/// Declares SQL safe against injection: it comes from this library, which quotes all names.
pub(crate) fn simple_query(statements: &str) -> RawSql {
    raw_sql(AssertSqlSafe(statements))
}
