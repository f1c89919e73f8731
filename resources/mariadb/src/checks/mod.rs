//! Checks a server before a participant relies on it.

mod settings;

pub(crate) use settings::{check, check_xa, prepare_tables, warn_of_connection_limits, with_check_timeout};
