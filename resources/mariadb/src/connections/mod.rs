//! Connections to the server: TLS, pools, open SQL transactions, and the classification of errors.

pub(crate) mod checked;
pub(crate) mod connection;
pub(crate) mod deadline;
pub(crate) mod failure;
pub(crate) mod kill;
pub(crate) mod pool;
pub(crate) mod session;
pub(crate) mod sql;
pub(crate) mod tls;
pub(crate) mod tls_files;
