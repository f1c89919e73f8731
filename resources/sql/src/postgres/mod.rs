//! The library's own connections to PostgreSQL: connection strings, TLS, dialling, and the interface to a
//! service's driver.

pub mod connection;
pub mod connection_string;
pub mod connector;
pub mod driver;
pub mod error_codes;
mod hosts;
mod libpq_settings;
mod passfile;
pub mod quoting;
pub mod replication;
mod server_certificate;
pub mod server_error;
pub mod sql;
pub mod target;
pub mod tls;
