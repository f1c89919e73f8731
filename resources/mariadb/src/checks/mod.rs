//! Checks a server before a participant relies on it.

mod settings;

pub(crate) use settings::{check, check_xa, prepare_tables, warn_of_connection_limits, with_check_timeout};
pub(crate) use unanimo_sql::mariadb::server_error::{self as error, ServerError};
