//! The banks: one for each store, and the process that serves it.
//!
//! The bank on files is the example's. The banks on [`postgres`] and on [`mariadb`] run the same operations
//! in [`sql`], on the tables of a [`database`], and `audited` adds the lock of audits to both. A [`process`]
//! wraps its bank in a `decision_log`, which records votes and decisions in [`files`] that the checks read
//! after the run. The bank's own gRPC `service` opens the accounts and lists them.

mod audited;
pub mod database;
mod decision_log;
pub mod files;
pub mod mariadb;
pub mod postgres;
pub mod process;
mod promise_log;
mod service;
pub mod sql;
