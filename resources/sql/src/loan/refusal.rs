//! Tells a refusal of a transaction's data from a failure of the server.
//!
//! PostgreSQL checks deferred constraints and runs deferred triggers when a loan is taken back. If one of
//! them refuses the data, a retry with the same data meets the same refusal. MariaDB and MySQL defer nothing.

use std::error::Error;

use unanimo_values::{causes, error_chain};

/// Beginnings of the `SQLSTATE`s that blame the connection, the session, the schema, a concurrent transaction
/// or the server. The others are about the data, or a trigger has chosen them.
const NOT_ABOUT_DATA: [&str; 16] = [
    "0", "24", "25", "26", "28", "2B", "2D", "2F", "3", "40", "42", "5", "72", "F0", "HV", "XX",
];

/// Whether this error of [`Loan::take_back`](super::Loan::take_back) means that a deferred constraint or
/// trigger has refused the data.
pub fn is_refused_data(error: &(dyn Error + 'static)) -> bool {
    match causes(error).find_map(postgres_state) {
        Some(state) => !NOT_ABOUT_DATA.iter().any(|class| state.starts_with(class)),
        // The error of a service's own driver reveals only its text.
        None => error_chain(error).contains(" violates "),
    }
}

#[allow(unused_variables, reason = "each driver is behind a feature")]
pub(crate) fn postgres_state(error: &(dyn Error + 'static)) -> Option<String> {
    #[cfg(feature = "tokio-postgres")]
    if let Some(error) = error.downcast_ref::<tokio_postgres::error::DbError>() {
        return Some(error.code().code().to_owned());
    }
    #[cfg(feature = "sqlx")]
    if let Some(sqlx::Error::Database(error)) = error.downcast_ref() {
        return error.code().map(String::from);
    }
    #[cfg(feature = "sqlx08")]
    if let Some(sqlx08::Error::Database(error)) = error.downcast_ref() {
        return error.code().map(String::from);
    }
    None
}
