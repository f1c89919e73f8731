//! Checks a server before a participant relies on it.

mod error;
mod settings;
mod tables;

pub use error::ServerError;
pub(crate) use settings::{check, check_xa, warn_of_connection_limits, with_check_timeout};
pub(crate) use tables::{CREATE_BINDINGS, create_table};
