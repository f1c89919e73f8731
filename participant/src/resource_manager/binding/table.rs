//! The database's side of a binding, and its comparison with the folder's side.

use futures::future::BoxFuture;
use thiserror::Error;

use crate::{ResourceError, TransactionId};

/// The name of the table, whose columns are `participant`, `folder` and `version`.
pub(super) const BINDINGS: &str = "unanimo_bindings";

/// The value that a data folder and its database both store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The folder's random id.
    pub folder: i64,
    /// A counter that is raised in the database first, and then in the folder.
    pub version: i64,
}

impl Binding {
    pub(super) fn random() -> Self {
        let folder = rand::random_range(1..i64::MAX);
        Self { folder, version: 0 }
    }

    /// Whether the folder has not yet been bound to a row in a database.
    pub(super) fn is_unbound(self) -> bool {
        self.version == 0
    }

    /// The SQL of [`BindingTable::advance`], for one SQL transaction. It returns `folder` and `version`.
    /// `owner` is `CLUSTER/NAME`, and `keep_existing` is the dialect's clause that makes an insert leave an
    /// existing row unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn advance_sql(self, owner: &str, keep_existing: &str) -> String {
        let Self { folder, version } = self;
        let insert = match self.is_unbound() {
            true => format!("{} {keep_existing}; ", self.insert_sql(owner)),
            false => String::new(),
        };
        format!(
            "{insert}update {BINDINGS} set version = version + 1 \
             where participant = '{owner}' and folder = {folder} and version >= {version}; {}",
            Self::select_sql(owner)
        )
    }

    /// The query for `folder` and `version`.
    #[doc(hidden)]
    #[must_use]
    pub fn select_sql(owner: &str) -> String {
        format!("select folder, version from {BINDINGS} where participant = '{owner}'")
    }

    fn insert_sql(self, owner: &str) -> String {
        format!(
            "insert into {BINDINGS} values ('{owner}', {}, {})",
            self.folder, self.version
        )
    }

    /// The SQL with which an operator binds a database to this folder.
    pub(super) fn override_sql(self, owner: &str) -> String {
        let delete = format!("delete from {BINDINGS} where participant = '{owner}';");
        match self.is_unbound() {
            true => delete,
            false => format!("{delete} {};", self.insert_sql(owner)),
        }
    }

    /// Returns the database's row if it matches this binding of a folder. A higher version matches, because a
    /// crash may come between the two writes, and the cluster refuses an old copy of the folder.
    pub(super) fn compare(self, row: Option<Self>) -> Result<Self, BindingMismatch> {
        match row {
            None => Err(BindingMismatch::Missing),
            Some(row) if row.folder != self.folder => Err(BindingMismatch::OtherFolder),
            Some(row) if row.version < self.version => Err(BindingMismatch::OldCopy {
                found: row.version,
                expected: self.version,
            }),
            Some(row) => Ok(row),
        }
    }
}

/// Why a database does not belong to a data folder.
#[derive(Debug, Error)]
pub(super) enum BindingMismatch {
    #[error(
        "the data folder belongs to another database, or to a newer copy of this one: check the connection string"
    )]
    Missing,
    #[error(
        "the database belongs to another data folder, and this process would roll back that folder's promises: check the folder's path, \
         the connection string and the cluster's name. If the folder is lost, the cluster refuses a new one, too: follow \
         docs/operations/runbook.md, \"Lost or old participant data\""
    )]
    OtherFolder,
    #[error(
        "the database is older than the data folder (binding version {found}, expected {expected}), and may lack commits: it is a copy, a \
         restored backup, or a standby that lagged. Connect to the newest data"
    )]
    OldCopy { found: i64, expected: i64 },
}

/// The checks of a database that belongs to a data folder: the participant's row in the table of bindings,
/// and the promises that the folder's journal relies on.
pub trait BindingTable: Send + Sync + 'static {
    /// Creates the table if it is missing, and reads the row. Must not end sessions, which may belong to
    /// another folder's process. [`ResourceError::Failed`] means that the database user may not create or use
    /// the table.
    fn open(&self) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>>;

    /// Durably raises the row's version if the row matches the folder's binding, and returns the row, changed
    /// or not. Inserts a missing row only for version 0. Returns None if the table is missing, as after the
    /// restore of an old backup.
    fn advance(&self, binding: Binding) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>>;

    /// Whether the database has neither the promise of a transaction nor its commit, as after a rollback by
    /// hand. The participant asks before it repeats a Yes.
    fn is_promise_lost(&self, transaction: TransactionId) -> BoxFuture<'_, Result<bool, ResourceError>>;
}
