//! The tables of a consumer.

use unanimo_sql::{BoxError, Dialect, Schema, Sql};

use crate::{dead_letters, inbox};

static CONSUMER: Schema = Schema::new(|dialect| {
    inbox::create(dialect)
        .chain(dead_letters::create(dialect))
        .collect()
});

/// The tables of inboxes and dead letters, as SQL for a migration. Consumers look for them in the connection's `search_path`, or in its
/// database.
pub fn consumer_tables(dialect: Dialect) -> String {
    CONSUMER.migration(dialect)
}

/// Creates the tables of inboxes and dead letters that are missing. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`consumer_tables`] as another role.
pub async fn create_consumer_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    CONSUMER.create(sql).await
}
