//! The library's own connections to MariaDB and MySQL: connection strings, TLS and dialling.

// The border to the project's other crates; the names that services use are documented, and re-exported
// there.
#![allow(missing_docs)]

pub mod baseline;
pub mod checked;
pub mod connection_string;
pub mod connector;
pub mod server_error;
pub mod sql;
pub mod target;
pub mod tls;
pub mod tls_files;
mod url_settings;
