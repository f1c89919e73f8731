//! Keeps the data of rows out of logs, dead letters and the reasons that initiators get.
//!
//! Servers quote data when they refuse it: `Failing row contains (…)`, `Duplicate entry 'name@example.org'`,
//! `invalid input syntax for type integer: "…"`. What remains here is the error's code, and the constraint or
//! column. The texts that a service raises itself stay.
//!
//! [`secret_file`] keeps a password out of errors that was given in place of its file.

use std::borrow::Cow;
use std::error::Error;
use std::path::Path;

use unanimo_values::{causes, error_chain};

use crate::unfit_value::UNTRANSLATABLE;

/// Names the file of a secret, for an error. The secret itself may have been given by mistake, so the path is
/// shown only if its folder exists.
pub fn secret_file(path: &Path) -> String {
    let is_folder = |folder: &Path| folder.file_name().is_some() && folder.is_dir();
    match path.parent().is_some_and(is_folder) {
        true => path.display().to_string(),
        false => "its file (the path is not shown, because it may be the secret itself)".to_owned(),
    }
}

/// The error and its causes in one line, like [`error_chain`], without the data that a server has quoted.
pub fn redacted_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error_chain(error);
    for (message, redacted) in causes(error).filter_map(server_message) {
        text = text.replace(message, &redacted);
    }
    // A service may have converted the driver's error to a text.
    redact_text(&text)
}

/// A message of PostgreSQL with this `SQLSTATE`, without data. Constraint violations have theirs in the
/// detail, which is a separate field.
pub fn postgres_message<'a>(state: &str, message: &'a str) -> Cow<'a, str> {
    if state == UNTRANSLATABLE
        && let Some((_, encoding)) = message.rsplit_once(" has no equivalent in encoding ")
    {
        let remedy = "move to a database with the encoding UTF8";
        return format!(
            "server_encoding is {encoding}, which lacks a character of a text ({state}): {remedy}"
        )
        .into();
    }
    match state.starts_with("22") && message.contains(['"', ':']) {
        true => format!("invalid value ({state})").into(),
        false => message.into(),
    }
}

/// A message of MariaDB or MySQL with this `SQLSTATE`, without data.
pub fn mariadb_message<'a>(state: &str, message: &'a str) -> Cow<'a, str> {
    // MySQL reports some incorrect values under the general state.
    let quotes_value = ["value: '", "no partition for value ", "', record '"]
        .iter()
        .any(|quote| message.contains(quote))
        || state.starts_with("22") && message.contains("value is out of range in");
    if !quotes_value {
        return redact_text(message).into();
    }
    match message.rsplit_once("' for column ") {
        Some((_, column)) => format!("invalid value for column {column}").into(),
        None => "invalid value".into(),
    }
}

/// Removes PostgreSQL's details and MariaDB's duplicate entries, which can be recognised without the error's
/// type.
fn redact_text(text: &str) -> String {
    // The detail is the last part of the message that matters, and its data may span lines.
    // The second form is that of `Debug`, as in the panic of an `unwrap`.
    let end = ["\nDETAIL: ", ", detail: Some("].map(|detail| text.find(detail));
    let text = &text[..end.into_iter().flatten().min().unwrap_or(text.len())];
    let Some((before, rest)) = text.split_once("Duplicate entry '") else {
        return text.to_owned();
    };
    let key = rest.rsplit_once("' for key ").map_or("", |(_, key)| key);
    format!("{before}Duplicate entry for key {key}")
}

/// The message of a server's error, and its replacement.
#[allow(unused_variables, reason = "each driver is behind a feature")]
fn server_message<'a>(error: &'a (dyn Error + 'static)) -> Option<(&'a str, Cow<'a, str>)> {
    #[cfg(feature = "tokio-postgres")]
    if let Some(error) = error.downcast_ref::<tokio_postgres::error::DbError>() {
        return Some((
            error.message(),
            postgres_message(error.code().code(), error.message()),
        ));
    }
    #[cfg(feature = "mysql_async")]
    if let Some(error) = error.downcast_ref::<mysql_async::ServerError>() {
        return Some((&error.message, mariadb_message(&error.state, &error.message)));
    }
    #[cfg(any(feature = "sqlx", feature = "sqlx08"))]
    macro_rules! find_in {
        ($sqlx:ident) => {
            let bare = error
                .downcast_ref::<Box<dyn $sqlx::error::DatabaseError>>()
                .map(Box::as_ref);
            if let Some(error) = bare.or_else(|| error.downcast_ref::<$sqlx::Error>()?.as_database_error()) {
                let state = error.code().unwrap_or_default();
                return Some((error.message(), postgres_message(&state, error.message())));
            }
        };
    }
    #[cfg(feature = "sqlx")]
    find_in!(sqlx);
    #[cfg(feature = "sqlx08")]
    find_in!(sqlx08);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_was_converted_to_text_loses_its_data() {
        for (text, expected) in [
            (
                "db error: ERROR: new row violates check constraint \"positive\"\nDETAIL: Failing row contains (4111,\n-1).",
                "db error: ERROR: new row violates check constraint \"positive\"",
            ),
            (
                "(1062): Duplicate entry 'a' for key 'b@example.org' for key 'mail'",
                "(1062): Duplicate entry for key 'mail'",
            ),
            (
                "DbError { message: \"new row violates\", detail: Some(\"Failing row contains (4111).\"), hint: None }",
                "DbError { message: \"new row violates\"",
            ),
            ("sold out", "sold out"),
        ] {
            assert_eq!(redacted_chain(&*Box::<dyn Error>::from(text)), expected);
        }
    }
}
