//! Why the library's tables cannot be used, each with its remedy.

use thiserror::Error;
use unanimo_values::error_chain;

use crate::sql::BoxError;

/// The library's tables cannot be created or used.
#[derive(Debug, Error)]
pub enum TableError {
    /// An administrator has to create or change a table, or to grant privileges on it.
    #[error(
        "the database role {role} may not create or use the table {table}: {reason}. Run as an administrator:\n{sql}"
    )]
    NeedsAdministrator {
        /// The first table that cannot be used.
        table: &'static str,
        /// The database role or user.
        role: String,
        /// What is wrong with that table.
        reason: String,
        /// The SQL that mends this table and all others.
        sql: String,
    },
    /// A table is partitioned, or has child tables.
    #[error(
        "the table {table} is partitioned or has child tables, which Unanimo does not support. Copy its rows into a plain table of this \
         name"
    )]
    Partitioned {
        /// The table to replace with a plain one.
        table: &'static str,
    },
    /// A table lacks its primary key, and would accept duplicates.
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
    /// The role has no schema for the tables.
    #[error(
        "the database role {role} has no usable schema in its search_path ({search_path}). Create the schema, or run `grant usage on \
         schema SCHEMA to {role}`"
    )]
    NoSchema {
        /// The database role, quoted.
        role: String,
        /// The connection's `search_path`.
        search_path: String,
    },
    /// A later release has changed the tables in a way that this one does not support.
    #[error(
        "a later release of Unanimo has migrated the {group} tables beyond what this process can use, which knows version {version}: see \
         the table unanimo_migrations. Upgrade this service"
    )]
    Newer {
        /// The group of tables.
        group: &'static str,
        /// The last migration that this process knows.
        version: usize,
    },
    /// A migration needs an exclusive lock, and other transactions keep using the table.
    #[error(
        "cannot migrate the table {table}, because a long transaction, such as that of a dump, is using it. Start again when it has ended"
    )]
    InUse {
        /// The name of the table.
        table: &'static str,
    },
    /// A statement failed.
    #[error("cannot check or migrate the tables of Unanimo: {}", error_chain(&**.0))]
    Query(BoxError),
}

impl TableError {
    /// Whether the cause may end by itself, as when a restore adds the keys after the rows.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::WithoutPrimaryKey { .. } | Self::InUse { .. } | Self::Query(_)
        )
    }
}

impl From<BoxError> for TableError {
    fn from(error: BoxError) -> Self {
        Self::Query(error)
    }
}
