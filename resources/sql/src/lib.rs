//! Internal to Unanimo: the SQL layer under its participants, outbox, consumers, sagas and HTTP keys.
//!
//! All of them run the library's statements, and a service's own, on connections to the service's database.
//! This crate has what they share:
//!
//! - [`Sql`], [`Connection`] and [`Database`] are the interface to a driver, and each supported driver
//!   implements them behind a feature.
//! - The modules `postgres` and `mariadb` open the library's own connections: they parse connection strings,
//!   set up TLS, and dial. [`spelling`] tells which of them a connection string is for.
//! - [`Pool`] bounds the connections, and never reuses one whose state is unknown.
//! - [`check`] refuses a server that is too old or could lose commits, and [`unfit_value`] recognises a value
//!   that a server cannot take.
//! - [`loan`] lends a transaction to a service's code, and [`redact`] keeps the data of rows out of errors.
//! - [`schema`] migrates and checks the library's own tables.
//!
//! Any release may change this crate's interface. Services name `unanimo-postgres`, `unanimo-mariadb`,
//! `unanimo-messages` or `unanimo-http`, which re-export what they need. It knows nothing of the commit
//! protocol, so a service that only sends messages compiles neither gRPC nor a journal.

pub mod check;
mod database;
mod database_pool;
#[cfg(any(
    feature = "mysql_async",
    feature = "sqlx",
    feature = "sqlx08",
    feature = "tokio-postgres"
))]
mod drivers;
pub mod loan;
#[cfg(feature = "mariadb")]
pub mod mariadb;
mod pool;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod redact;
pub mod schema;
pub mod spelling;
mod sql;
mod statement;
pub mod unfit_value;
mod version;
mod wrong_setting;

pub use database::{Column, Connection, Database, EarlyEnd, Row, Step, with_timeout};
pub use database_pool::{
    DatabaseLease, DatabasePool, POSTGRES_READ_COMMITTED, PooledSession, READ_COMMITTED, TIMEOUT,
    begin_read_committed, limit_server_waits, with_default_timeout,
};
#[cfg(feature = "mysql_async")]
pub use drivers::check_usable;
#[cfg(feature = "tokio-postgres")]
pub use drivers::{CachingClient, StatementCache};
#[cfg(feature = "mariadb")]
pub use drivers::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "postgres")]
pub use drivers::{PostgresConnection, PostgresConnector};
pub use pool::{Dialer, Lease, Permit, Pool, pool_size};
pub use schema::Schema;
pub use sql::{BoxError, Dialect, Sql, Value};
pub use statement::{FORCE_SYNCHRONOUS_COMMIT, Statement};
#[cfg(feature = "dial")]
pub use unanimo_dial::{ClientCertificate, ClientCertificateError};
pub use version::OldestVersions;
pub use wrong_setting::{WrongSetting, join_settings};
