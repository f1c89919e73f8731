//! Connections to the server: their pools, and the classification of errors.

pub(crate) mod cache_expiry;
pub(crate) mod echo;
pub(crate) mod failure;
pub(crate) mod pool;
pub(crate) mod statements;

pub(crate) use unanimo_sql::postgres::{connection, connection_string, driver, sql, target};
