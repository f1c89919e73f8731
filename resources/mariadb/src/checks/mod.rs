//! Checks a server before a participant relies on it.

mod settings;
mod tables;

pub(crate) use settings::{check, check_xa, warn_of_connection_limits, with_check_timeout};
pub(crate) use tables::{CREATE_BINDINGS, create_table};
pub(crate) use unanimo_sql::mariadb::server_error::{self as error, ServerError};
