//! The library's own connections to MariaDB and MySQL: connection strings, TLS and dialling.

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
