//! The tests that every database and driver has to pass: PostgreSQL with `tokio-postgres` and both versions
//! of sqlx, MariaDB and MySQL.
//!
//! Each adapter's test program includes this module, and supplies a module `dialect`: a test's database, the
//! adapter's types and constructors, and the SQL that differs. The folder `per_database` has the tests that
//! do not depend on the driver. A test of what only one database has stays with its adapter.

pub(crate) mod all_rules;
pub(crate) mod batches;
pub(crate) mod cluster;
pub(crate) mod escrow;
mod hold_processes;
pub(crate) mod holds;
mod interactive;
mod logins;
mod reservations;
pub(crate) mod sell_out;
mod similar_names;
pub(crate) mod support;
pub(crate) mod unknown_fields;
