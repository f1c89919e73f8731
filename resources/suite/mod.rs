//! The tests that every database and driver has to pass: PostgreSQL with `tokio-postgres` and both versions
//! of sqlx, MariaDB and MySQL.
//!
//! Each adapter's test program includes this module. Its `support` starts the server, and its `dialect` has
//! the SQL that differs.

pub(crate) mod batches;
pub(crate) mod cluster;
pub(crate) mod escrow;
mod hold_processes;
pub(crate) mod holds;
mod reservations;
mod similar_names;
