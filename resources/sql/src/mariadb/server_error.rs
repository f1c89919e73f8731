//! The errors of the startup checks, each with its remedy.

use crate::schema::TableError;
use crate::wrong_setting::{WrongSetting, join_settings};
use thiserror::Error;
use unanimo_values::error_chain;

/// The server's version, settings or privileges are unsuitable for a participant, or the check itself has
/// failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// Some settings have to change.
    #[error("unsupported server settings: {}", join_settings(.0))]
    Settings(Vec<WrongSetting>),
    /// Galera does not support XA.
    #[error(
        "the server belongs to a Galera cluster, which has no XA transactions: use MariaDb::reservation, or a server without Galera"
    )]
    Galera,
    /// MySQL lists prepared XA branches only for a user with the privilege `XA_RECOVER_ADMIN`.
    #[error("the database user {user} may not list prepared XA branches. Run as an administrator:\n{sql}")]
    XaRecover {
        /// The database user that lacks the privilege.
        user: String,
        /// The SQL that grants it.
        sql: String,
    },
    /// An administrator has to create or change a table, or to grant privileges on it.
    #[error("{}", TableError::NeedsAdministrator { table, role: user.clone(), reason: reason.clone(), sql: sql.clone() })]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database user that lacks the privileges.
        user: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for the participant's
        /// other unusable tables.
        sql: String,
    },
    /// A table is too new, partitioned, or lacks its key.
    #[error(transparent)]
    Migration(TableError),
    /// The check itself failed.
    #[error("cannot check the server's settings: {}", error_chain(.0))]
    Query(#[from] mysql_async::Error),
}

impl From<TableError> for ServerError {
    fn from(error: TableError) -> Self {
        match error {
            TableError::NeedsAdministrator {
                table,
                role,
                reason,
                sql,
            } => Self::Table {
                table,
                user: role,
                reason,
                sql,
            },
            TableError::Query(error) => match error.downcast() {
                Ok(error) => Self::Query(*error),
                Err(error) => Self::Migration(TableError::Query(error)),
            },
            other => Self::Migration(other),
        }
    }
}
