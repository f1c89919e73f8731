//! The tables of keys and responses.

use unanimo_messages::{BoxError, Dialect, Sql};
use unanimo_sql::Schema;

const POSTGRES: [&str; 2] = [
    "create table if not exists unanimo_http_responses (
    id_high bigint not null,
    id_low bigint not null,
    created timestamptz not null default now(),
    response bytea not null,
    primary key (id_high, id_low)
)",
    "create index if not exists unanimo_http_responses_created on unanimo_http_responses (created)",
];

/// A request in progress has an uncommitted row in the first table. `received` is its Unix time in microseconds.
const MARIADB: [&str; 2] = [
    "create table if not exists unanimo_http_keys (
    id_high bigint not null,
    id_low bigint not null,
    received bigint not null,
    repetitions bigint not null default 0,
    primary key (id_high, id_low)
) engine = InnoDB",
    "create table if not exists unanimo_http_responses (
    received bigint not null,
    id_high bigint not null,
    id_low bigint not null,
    created timestamp(6) not null default current_timestamp(6),
    response longblob not null,
    primary key (received, id_high, id_low)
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
/// The role lacks the privilege to create tables: run [`tables`] as another role.
pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    TABLES.create(sql).await
}
