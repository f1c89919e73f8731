//! The tables of keys and responses.

use unanimo_messages::border::Schema;
use unanimo_messages::{BoxError, Dialect, Sql};

const POSTGRES: [&str; 2] = [
    "create table if not exists unanimo_http_responses (
    id bytea primary key,
    response bytea not null,
    created timestamptz not null default now()
)",
    "create index if not exists unanimo_http_responses_created on unanimo_http_responses (created)",
];

/// A request in progress has an uncommitted row in the first table. The second one refuses a response whose key is missing there, and so
/// detects that the server has rolled back the request's transaction. The error contains the name of the constraint.
const MARIADB: [&str; 2] = [
    "create table if not exists unanimo_http_keys (
    id binary(16) primary key,
    created timestamp(6) not null default current_timestamp(6),
    key (created)
) engine = InnoDB",
    "create table if not exists unanimo_http_responses (
    id binary(16) primary key,
    response longblob not null,
    constraint unanimo_http_transaction_ended_before_handler foreign key (id) references unanimo_http_keys (id) on delete cascade
) engine = InnoDB",
];

static TABLES: Schema = Schema::new(|dialect| match dialect {
    Dialect::Postgres => POSTGRES.to_vec(),
    Dialect::MariaDb => MARIADB.to_vec(),
});

/// The tables, as SQL for a migration. The layer finds them by the connection's `search_path` (PostgreSQL) or in its database (MariaDB).
pub fn tables(dialect: Dialect) -> String {
    TABLES.migration(dialect)
}

/// Creates the tables that are missing. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`tables`] as another role.
pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    TABLES.create(sql).await
}
