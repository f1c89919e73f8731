//! The table of holds, in the service's own database.

use std::collections::BTreeSet;
use std::time::Duration;

use unanimo_core::{Hold, HoldId};
use unanimo_participant::{Settlement, TransactionId};

use crate::branch::table::{EMPTY, bytes_literal};
use crate::names::Names;

pub(crate) const TABLE: &str = "unanimo_holds";

pub(crate) fn insert(names: &Names, hold: &HoldId, operation: &[u8], time: Duration) -> String {
    format!(
        "insert into {TABLE} values ('{}', '{hold}', {}, {}, null)",
        names.owner(),
        bytes_literal(operation),
        expiry(time)
    )
}

/// Renews an existing hold without ever shortening it, and reads whether it has this operation. The
/// additional microsecond makes the server report a changed row even if the expiry stays the same.
///
/// If the hold is new, reads nothing, and locks its key by inserting and deleting a row: a locking read alone
/// would lock a gap. The row must not stay, because a `reserve` that runs its own commit and then fails would
/// create the hold.
pub(crate) fn renew_or_lock(names: &Names, hold: &HoldId, operation: &[u8], time: Duration) -> String {
    let (row, expires) = (row_filter(names, hold), expiry(time));
    format!(
        "insert into {TABLE} values ('{}', '{hold}', {EMPTY}, {expires}, 'placeholder') \
         on duplicate key update expires = greatest({expires}, expires + interval 1 microsecond); \
         select operation = {} from {TABLE} where {row} and not (transaction <=> 'placeholder') for update; \
         delete from {TABLE} where {row} and transaction = 'placeholder'",
        names.owner(),
        bytes_literal(operation)
    )
}

/// An expression for the end of a hold that lasts this long from now.
fn expiry(time: Duration) -> String {
    format!(
        "utc_timestamp(6) + interval {} microsecond",
        time.min(Hold::MAX_TIME).as_micros()
    )
}

/// Locks the row of a hold. Reads its operation, the transaction that has promised it, and whether the hold
/// has expired.
pub(crate) fn lock(names: &Names, hold: &HoldId) -> String {
    format!(
        "select operation, transaction, expires <= utc_timestamp(6) from {TABLE} where {} for update",
        row_filter(names, hold)
    )
}

/// Records the transaction that has promised the hold.
pub(crate) fn promise(names: &Names, hold: &HoldId, transaction: TransactionId) -> String {
    format!(
        "update {TABLE} set transaction = '{transaction}' where {}",
        row_filter(names, hold)
    )
}

/// Returns the holds of an aborted transaction to their customer.
pub(crate) fn clear_promise(names: &Names, holds: &BTreeSet<HoldId>, transaction: TransactionId) -> String {
    let holds: Vec<String> = holds.iter().map(|hold| format!("'{hold}'")).collect();
    format!(
        "update {TABLE} set transaction = null where participant = '{}' and hold in ({}) and transaction = '{transaction}'",
        names.owner(),
        holds.join(", ")
    )
}

pub(crate) fn delete(names: &Names, hold: &HoldId) -> String {
    format!("delete from {TABLE} where {}", row_filter(names, hold))
}

/// Makes the commit of the SQL transaction flush the log, without a visible change. The temporary row has an
/// invalid hold id, so it cannot collide with a hold.
pub(crate) fn touch(names: &Names) -> String {
    let (participant, hold) = (names.owner(), "concat(' ', connection_id())");
    format!(
        "insert into {TABLE} values ('{participant}', {hold}, {EMPTY}, utc_timestamp(6), null); \
         delete from {TABLE} where participant = '{participant}' and hold = convert({hold} using ascii) collate ascii_bin"
    )
}

/// Ends the promise of all holds of a transaction that an operator has settled: deletes them, or returns them
/// to their customer.
pub(crate) fn settle(names: &Names, transaction: TransactionId, settlement: Settlement) -> String {
    let own = format!(
        "participant = '{}' and transaction = '{transaction}'",
        names.owner()
    );
    match settlement {
        Settlement::Commit => format!("delete from {TABLE} where {own}"),
        Settlement::Abort => format!("update {TABLE} set transaction = null where {own}"),
    }
}

/// Reads expired holds, the oldest first. Omits promised ones, which could fill the page; the release checks
/// again under the lock.
pub(crate) fn overdue(names: &Names, limit: usize) -> String {
    format!(
        "select hold from {TABLE} where participant = '{}' and expires <= utc_timestamp(6) and transaction is null \
         order by expires limit {limit}",
        names.owner()
    )
}

fn row_filter(names: &Names, hold: &HoldId) -> String {
    format!("participant = '{}' and hold = '{hold}'", names.owner())
}
