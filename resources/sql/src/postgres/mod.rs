//! The library's own connections to PostgreSQL: connection strings, TLS, dialling, and the interface to a
//! service's driver.

// The border to the project's other crates; the names that services use are documented, and re-exported
// there.
#![allow(missing_docs)]

pub mod connection;
pub mod connection_string;
pub mod connector;
pub mod driver;
pub mod error_codes;
mod error_fields;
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
