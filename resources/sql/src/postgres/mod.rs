//! The library's own connections to PostgreSQL: connection strings, TLS, dialling, and the interface to a
//! service's driver.
//!
//! Operators expect a connection string to mean what it means to `psql`, and no Rust driver reads all of it.
//! So [`connection_string`] parses it as libpq does, with the environment and the password file. A
//! [`target::Target`] then dials with the result, either a [`connection::Connection`] for the library's
//! statements, or a connection of the service's own [`driver::Driver`].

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
