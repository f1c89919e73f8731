//! The errors of the startup checks, each with its remedy.

use crate::schema::TableError;
use crate::wrong_setting::{WrongSetting, join_settings};
use thiserror::Error;
use unanimo_values::error_chain;

/// A startup check of the server has failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// Some settings have to change.
    #[error("unsupported server settings: {}", join_settings(.0))]
    Settings(Vec<WrongSetting>),
    /// An administrator has to create or change a table, or to grant privileges on it.
    #[error("{}", TableError::NeedsAdministrator { table, role: role.clone(), reason: reason.clone(), sql: sql.clone() })]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database role that lacks the privileges.
        role: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for the participant's
        /// other unusable tables.
        sql: String,
    },
    /// A table of the participant is partitioned, or has child tables.
    #[error("{}", TableError::Partitioned { table })]
    Partitioned {
        /// The name of the table to replace with a plain one.
        table: &'static str,
    },
    /// A table of the participant lacks its primary key, and would accept duplicates.
    #[error("{}", TableError::WithoutPrimaryKey { table, definition: definition.clone() })]
    WithoutPrimaryKey {
        /// The name of the table.
        table: &'static str,
        /// The SQL that creates the table.
        definition: String,
    },
    /// The role has no schema for the tables of this crate.
    #[error("{}", TableError::NoSchema { role: role.clone(), search_path: search_path.clone() })]
    Schema {
        /// The database role, quoted.
        role: String,
        /// The connection's `search_path`.
        search_path: String,
    },
    /// The tables cannot be migrated, or are too new.
    #[error(transparent)]
    Migration(TableError),
    /// The server does not report its position in the WAL.
    #[error(
        "cannot read the server's WAL timeline ({}). A participant with a data folder needs it to detect a failover. Allow the role to \
         call pg_current_wal_lsn() and pg_walfile_name(), or run without a data folder",
        error_chain(.0)
    )]
    Timeline(tokio_postgres::Error),
    /// The check itself failed.
    #[error("cannot check the server's settings: {}", error_chain(.0))]
    Query(#[from] tokio_postgres::Error),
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
                role,
                reason,
                sql,
            },
            TableError::Partitioned { table } => Self::Partitioned { table },
            TableError::WithoutPrimaryKey { table, definition } => {
                Self::WithoutPrimaryKey { table, definition }
            }
            TableError::NoSchema { role, search_path } => Self::Schema { role, search_path },
            TableError::Query(error) => match error.downcast() {
                Ok(error) => Self::Query(*error),
                Err(error) => Self::Migration(TableError::Query(error)),
            },
            TableError::Newer { .. } | TableError::InUse { .. } => Self::Migration(error),
        }
    }
}
