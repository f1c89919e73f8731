//! The table of holds, in the service's own database.

use std::collections::BTreeSet;
use std::time::Duration;

use unanimo_core::{Hold, HoldId};
use unanimo_participant::{Settlement, TransactionId};
use unanimo_sql::postgres::quoting::literal;

use crate::marks::OPEN_TRANSACTION_ID;
use crate::names::Names;

pub(crate) const TABLE: &str = "unanimo_holds";

/// Adds a hold, unless it exists. Returns whether it is new. Fails without the primary key, which a restore
/// adds last.
pub(crate) fn insert(names: &Names, hold: &HoldId, operation: &[u8], time: Duration) -> String {
    let (participant, operation, expires) = (
        literal(&names.owner()),
        hex::encode(operation),
        expiry_after(time),
    );
    format!(
        "with added as (insert into {TABLE} values ({participant}, '{hold}', decode('{operation}', 'hex'), {expires}) \
         on conflict (participant, hold) do nothing returning 1) select exists (select from added)"
    )
}

/// Extends a hold. Returns whether its stored operation equals `operation`, or no row if the hold does not
/// exist.
pub(crate) fn renew(names: &Names, hold: &HoldId, operation: &[u8], time: Duration) -> String {
    let (operation, expires) = (hex::encode(operation), expiry_after(time));
    format!(
        "update {TABLE} set expires = greatest(expires, {expires}) where {} returning operation = decode('{operation}', 'hex')",
        row_condition(names, hold)
    )
}

fn expiry_after(time: Duration) -> String {
    let microseconds = time.min(Hold::MAX_TIME).as_micros();
    format!("clock_timestamp() + {microseconds} * interval '1 microsecond'")
}

/// Precedes the commit of a hold. Fails if the service's method has ended the SQL transaction.
pub(crate) fn before_commit() -> String {
    format!("insert into {TABLE} (participant) select null where {OPEN_TRANSACTION_ID} is null")
}

pub(crate) fn delete(names: &Names, hold: &HoldId) -> String {
    format!("delete from {TABLE} where {}", row_condition(names, hold))
}

/// Locks the hold's row. Reads its operation, the transaction that has promised it, and whether the hold has
/// expired.
pub(crate) fn lock(names: &Names, hold: &HoldId) -> String {
    format!(
        "select encode(operation, 'hex'), transaction, expires <= clock_timestamp() from {TABLE} where {} for update",
        row_condition(names, hold)
    )
}

/// Records the transaction that has promised the hold.
pub(crate) fn promise(names: &Names, hold: &HoldId, transaction: TransactionId) -> String {
    format!(
        "update {TABLE} set transaction = '{transaction}' where {}",
        row_condition(names, hold)
    )
}

/// Returns the holds of an aborted transaction to their customer.
pub(crate) fn clear_promise(names: &Names, holds: &BTreeSet<HoldId>, transaction: TransactionId) -> String {
    let participant = literal(&names.owner());
    let holds: Vec<String> = holds.iter().map(|hold| format!("'{hold}'")).collect();
    format!(
        "update {TABLE} set transaction = null where participant = {participant} and hold in ({}) \
         and transaction = '{transaction}'",
        holds.join(", ")
    )
}

/// Ends the promise of all holds of a transaction that an operator has settled: deletes them, or returns them
/// to their customer.
pub(crate) fn settle(names: &Names, transaction: TransactionId, settlement: Settlement) -> String {
    let condition = format!(
        "participant = {} and transaction = '{transaction}'",
        literal(&names.owner())
    );
    match settlement {
        Settlement::Commit => format!("delete from {TABLE} where {condition}"),
        Settlement::Abort => format!("update {TABLE} set transaction = null where {condition}"),
    }
}

/// Reads expired holds, the oldest first. Omits promised ones, which could fill the page; the release checks
/// again under the lock.
pub(crate) fn overdue(names: &Names, limit: usize) -> String {
    let participant = literal(&names.owner());
    format!(
        "select hold from {TABLE} where participant = {participant} and expires <= now() and transaction is null \
         order by expires limit {limit}"
    )
}

fn row_condition(names: &Names, hold: &HoldId) -> String {
    format!("participant = {} and hold = '{hold}'", literal(&names.owner()))
}
