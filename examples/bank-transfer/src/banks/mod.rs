//! The participants: three implementations of a bank (embedded storage, PostgreSQL and MariaDB), and the
//! bank's gRPC service.

pub(crate) mod audit_locks;
pub(crate) mod bank;
pub(crate) mod bank_error;
pub(crate) mod bank_files;
pub mod bank_process;
pub(crate) mod bank_request;
pub(crate) mod books;
pub(crate) mod decision_log;
pub(crate) mod holds;
pub(crate) mod promise_log;
pub(crate) mod resource_manager;
pub(crate) mod service;
pub(crate) mod sql;
