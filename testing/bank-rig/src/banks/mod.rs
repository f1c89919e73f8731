//! A bank as a process of a run.
//!
//! [`process`] serves the example's bank, or the same operations on PostgreSQL (`postgres`) or on MariaDB and
//! MySQL (`mariadb`). It wraps each in a `decision_log`, which records votes and decisions in [`files`] that
//! the checks read after the run. The bank's own gRPC `service` opens the accounts and lists them.

mod decision_log;
pub mod files;
mod mariadb;
pub(crate) mod postgres;
pub mod process;
mod promise_log;
mod service;
