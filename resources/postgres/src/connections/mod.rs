//! Connections to the server: connection strings, TLS, drivers, pools, and the classification of errors.

mod cache_expiry;
pub(crate) mod connection;
pub(crate) mod connection_string;
pub(crate) mod driver;
pub(crate) mod echo;
pub(crate) mod error_fields;
pub(crate) mod failure;
mod hosts;
pub(crate) mod pool;
mod spare_connections;
pub(crate) mod sql;
pub(crate) mod statements;
pub(crate) mod target;
pub(crate) mod tls;
