//! Tells which database a connection string names, before that database's parser reads it.
//!
//! Every language spells a connection string in its own way, and people copy theirs from a service to its
//! agent or relay. A URL with a driver's name, as SQLAlchemy writes it, means the same as the URL without it.
//! Other spellings are refused with the form to write, because their settings differ in meaning: JDBC's
//! `ssl=true` verifies the server, and libpq's does not.
//!
//! In a string that does not parse, any part may be the password. So no error here or in the parsers quotes
//! the string: a known setting is named, and an unknown one is counted.

use std::borrow::Cow;

use thiserror::Error;
use unanimo_values::{UnfitSetting, check_setting};

use crate::sql::Dialect;

pub(crate) const POSTGRES_FORM: &str = "postgres://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE&NAME=VALUE";
pub(crate) const MYSQL_FORM: &str = "mysql://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE&NAME=VALUE";

/// A connection string has a form that the library does not read.
#[derive(Debug, Error)]
pub enum SpellingError {
    /// The string is in quotes.
    #[error("cannot parse the connection string: {0}")]
    Unfit(#[from] UnfitSetting),
    /// The string is JDBC's, Go's or ADO's, or names another database.
    #[error(
        "the connection string begins with neither postgres:// nor mysql://, and the forms of JDBC, ADO and Go's \
         driver are not read: write {POSTGRES_FORM}, or {MYSQL_FORM}"
    )]
    Foreign,
}

/// Returns the database that a connection string names, and the string for its parser: a `postgres://` or
/// `mysql://` URL, or libpq's list of `name=value`.
///
/// # Errors
///
/// [`SpellingError`], which has the form to write.
pub fn recognize(text: &str) -> Result<(Dialect, Cow<'_, str>), SpellingError> {
    // Only the beginning, because a value may be PEM text, for which the parsers have a better remedy.
    check_setting(text.split('=').next().unwrap_or_default())?;
    if is_list(text) {
        return Ok((Dialect::Postgres, text.into()));
    }
    let (scheme, rest) = text.trim().split_once("://").ok_or(SpellingError::Foreign)?;
    let product = scheme.split_once('+').map_or(scheme, |(product, _)| product);
    match product {
        "postgres" | "postgresql" => Ok((Dialect::Postgres, format!("postgres://{rest}").into())),
        "mysql" | "mysql2" | "mariadb" => Ok((Dialect::MariaDb, format!("mysql://{rest}").into())),
        _ => Err(SpellingError::Foreign),
    }
}

/// Whether the text begins like libpq's list, which may be empty.
fn is_list(text: &str) -> bool {
    let Some((name, _)) = text.split_once('=') else {
        return text.trim().is_empty();
    };
    name.trim().chars().all(|c| c.is_ascii_lowercase() || c == '_')
}

/// Whether a part of a connection string has swallowed the password, as after a wrong separator. Servers and
/// resolvers quote such a part in their errors.
#[cfg(any(feature = "mariadb", feature = "postgres"))]
pub(crate) fn has_password(part: &str) -> bool {
    let part = part.replace(' ', "").to_ascii_lowercase();
    part.contains("password=") || part.contains("pwd=")
}
