//! The tables of a consumer.

use unanimo_sql::schema::CONSUMER;
use unanimo_sql::{BoxError, Dialect, Sql};

/// The tables of inboxes and dead letters, as SQL for a migration. Consumers look for them in the
/// connection's `search_path`, or in its database.
pub fn consumer_tables(dialect: Dialect) -> String {
    CONSUMER.script(dialect)
}

/// Creates or migrates the tables of inboxes and dead letters. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`consumer_tables`] as another role.
pub async fn create_consumer_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    CONSUMER.create(sql).await
}
