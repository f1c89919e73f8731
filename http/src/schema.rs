//! The tables of keys and responses.

use unanimo_sql::schema::HTTP;
use unanimo_sql::{BoxError, Dialect, Sql};

/// The tables, as SQL for a migration. The layer finds them by the connection's `search_path` (PostgreSQL) or
/// in its database (MariaDB).
pub fn tables(dialect: Dialect) -> String {
    HTTP.script(dialect)
}

/// Creates or migrates the tables. Several processes may call this concurrently.
///
/// # Errors
///
/// The role lacks the privilege to create tables: run [`tables`] as another role.
pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    HTTP.create(sql).await
}
