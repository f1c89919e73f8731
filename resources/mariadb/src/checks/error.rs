//! The errors of the startup checks, each with its remedy.

use thiserror::Error;
use unanimo_core::error_chain;
use unanimo_participant::database::{WrongSetting, join_settings};

/// The server's version, settings or privileges are unsuitable for a participant, or the check itself has failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// The server is not MariaDB.
    #[error(
        "the server is not MariaDB; its version is {version}. MySQL is not supported because it ends XA transactions differently"
    )]
    NotMariaDb {
        /// The server's version.
        version: String,
    },
    /// Some settings have to change.
    #[error("unsupported server settings: {}", join_settings(.0))]
    Settings(Vec<WrongSetting>),
    /// Galera does not support XA.
    #[error(
        "the server belongs to a Galera cluster, which has no XA transactions: use MariaDb::reservation, or a server without Galera"
    )]
    Galera,
    /// The user may neither create nor use a table of this crate.
    #[error(
        "the database user {user} may not create or use the table {table}: {reason}. Run as an administrator:\n{sql}"
    )]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database user that lacks the privileges.
        user: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for the participant's other unusable tables.
        sql: String,
    },
    /// The check itself failed.
    #[error("cannot check the server's settings: {}", error_chain(.0))]
    Query(#[from] mysql_async::Error),
}

impl ServerError {
    /// The SQL with which an administrator can resolve this error.
    pub(super) fn admin_sql(&mut self) -> Option<&mut String> {
        match self {
            Self::Table { sql, .. } => Some(sql),
            _ => None,
        }
    }
}
