//! The SQL of a [group commit](super::group_commit), with a data folder and with a shared journal.

use std::iter::{once, repeat};

use mysql_async::Params;

use crate::branch::confirm_queue::{MAX_BATCH, QueuedConfirm};
use crate::branch::database::DECISION_LOCK_TIMEOUTS;
use crate::connections::session::ROLLBACK;
use crate::names::Names;
use crate::table;

/// Locks the undecided reservations among [`keys`], and reads their operations. Then disables lock waits until [`mark`] or [`roll_back`];
/// in the other order `skip locked` would fail at a locked row.
///
/// Reads none on a server that ends the SQL transaction at a lock conflict, because that would look like a commit by the service.
pub(super) fn lock(names: &Names) -> String {
    let (table, is_undecided) = match names.shares_journal {
        false => (table::TABLE, "commits = 0"),
        true => ("unanimo_promises", "waiting_since is not null"),
    };
    format!(
        "begin not atomic select transaction, operation from {table} force index (primary) where {} and {is_undecided} \
         and not @@innodb_rollback_on_timeout for update skip locked; set innodb_lock_wait_timeout = 0, lock_wait_timeout = 0; end",
        key_filter()
    )
}

/// Stores the commits of [`keys`], like [`table::COUNT_COMMIT`] or [`COMMIT`](crate::journal::tables::COMMIT).
pub(super) fn mark(names: &Names) -> String {
    let (table, assignments) = match names.shares_journal {
        false => (table::TABLE, "commits = 1"),
        true => (
            "unanimo_promises",
            "waiting_since = null, record = null, operation = null, is_committed = true",
        ),
    };
    format!(
        "update {table} force index (primary) set {assignments} where {}; set {DECISION_LOCK_TIMEOUTS}",
        key_filter()
    )
}

pub(super) fn roll_back() -> String {
    format!("{ROLLBACK}; set {DECISION_LOCK_TIMEOUTS}")
}

fn key_filter() -> String {
    format!(
        "participant = ? and transaction in ({})",
        ["?"; MAX_BATCH].join(", ")
    )
}

/// The parameters that select the rows of these confirms. Padded with nulls, so that one prepared statement serves all sizes.
pub(super) fn keys(names: &Names, confirms: &[QueuedConfirm]) -> Params {
    let transactions = confirms
        .iter()
        .map(|confirm| Some(confirm.transaction.to_string()));
    let values = once(Some(names.owner())).chain(transactions.chain(repeat(None)).take(MAX_BATCH));
    values.collect::<Vec<_>>().into()
}
