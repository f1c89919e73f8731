//! The errors of the startup checks, each with its remedy.

use crate::wrong_setting::{WrongSetting, join_settings};
use thiserror::Error;
use unanimo_core::error_chain;

/// A startup check of the server has failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// Some settings have to change.
    #[error("unsupported server settings: {}", join_settings(.0))]
    Settings(Vec<WrongSetting>),
    /// The role cannot create a missing table, or lacks privileges on an existing one.
    #[error(
        "the database role {role} may not create or use the table {table}: {reason}. Run as the owner of the schema or table:\n{sql}"
    )]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database role that lacks the privileges.
        role: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for the participant's other unusable tables.
        sql: String,
    },
    /// A table of the participant is partitioned, or has child tables.
    #[error(
        "the table {table} is partitioned or has child tables, which a participant does not support. Copy its rows \
         into a plain table of this name"
    )]
    Partitioned {
        /// The name of the table to replace with a plain one.
        table: &'static str,
    },
    /// A table of the participant lacks its primary key, and would accept duplicates.
    #[error(
        "the table {table} has no primary key. If a dump is being restored, wait until that is complete. Otherwise add the key of this \
         definition:\n{definition}"
    )]
    WithoutPrimaryKey {
        /// The name of the table.
        table: &'static str,
        /// The SQL that creates the table.
        definition: String,
    },
    /// The role has no schema for the tables of this crate.
    #[error(
        "the database role {role} has no usable schema in its search_path ({search_path}). Create the schema, or run `grant usage on \
         schema SCHEMA to {role}`"
    )]
    Schema {
        /// The database role, quoted.
        role: String,
        /// The connection's `search_path`.
        search_path: String,
    },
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

impl ServerError {
    /// The SQL with which an administrator can resolve this error.
    #[doc(hidden)]
    pub fn admin_sql(&mut self) -> Option<&mut String> {
        match self {
            Self::Table { sql, .. } => Some(sql),
            _ => None,
        }
    }
}
