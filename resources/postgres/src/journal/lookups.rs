//! Queries for the state of one transaction. In a lookup of several queries, the first column of each row
//! names its query.

use unanimo_participant::TransactionId;
use unanimo_sql::postgres::quoting::literal;

use super::tables::{LIVENESS_TIMEOUT, began_here, own_row, select_prepared};
use crate::marks;
use crate::names::Names;
use crate::promise::PromiseKind;

/// Returns a row `locked` if the branch is running or prepared. Otherwise holds a shared lock until its SQL
/// transaction ends; meanwhile a Prepare of that branch retries, and a join is refused as busy.
pub(crate) fn probe(names: &Names, transaction: TransactionId) -> String {
    let key = names.lock_key(transaction).cast_signed();
    format!("select 'locked' where not pg_try_advisory_xact_lock_shared('{key}')")
}

/// Reads the state of a transaction without the system views of [`find`], which are slow to plan.
/// Inconclusive if the first row is that of the [`probe`].
pub(crate) fn find_unlocked(names: &Names, transaction: TransactionId, also: &str) -> String {
    let (probe, stored) = (probe(names, transaction), select_stored(names, transaction, also));
    marks::reading(&format!(
        "set transaction isolation level read committed; {probe}; {stored}"
    ))
}

/// Reads the state of a transaction. Looks for a prepared transaction first, so that the later queries see
/// its effects if it has already ended. Reads `pg_locks` only if the branch is locked, because that view
/// copies all locks of the server.
pub(crate) fn find(names: &Names, transaction: TransactionId, also: &str) -> String {
    let key = names.lock_key(transaction);
    let (high, low) = ((key >> 32) as u32, key as u32);
    // Runs a second time after the query for the lock's holder. That query finds only sessions, so it misses
    // a transaction that has been prepared in the meantime.
    let is_prepared = select_prepared(names, transaction);
    let (probe, stored) = (probe(names, transaction), select_stored(names, transaction, also));
    marks::reading(&format!(
        "set transaction isolation level read committed; {is_prepared}; \
         select 'held', pid, application_name from pg_locks join pg_stat_activity using (pid) \
         where exists ({probe}) and mode = 'ExclusiveLock' \
         and locktype = 'advisory' and classid = '{high}'::oid and objid = '{low}'::oid and objsubid = 1 and granted \
         and database = (select oid from pg_database where datname = current_database()); {is_prepared}; {stored}"
    ))
}

/// The queries of [`find`] that show a prepared transaction with its record, in the same order. Any other
/// result is inconclusive, because the transaction may have committed, and only its mark shows that.
pub(crate) fn find_promise(names: &Names, transaction: TransactionId) -> String {
    let is_prepared = select_prepared(names, transaction);
    let (promise, journal) = (select_promise(names, transaction), select_journal(names));
    format!("set transaction isolation level read committed; {is_prepared}; {promise}; {journal}")
}

/// Returns a row if the transaction has a reservation or a mark, or is closed, in which case its mark may
/// have been deleted. Also returns a row if the data is not registered, because an old copy may lack the
/// mark.
pub(crate) fn find_effects(names: &Names, kind: PromiseKind, transaction: TransactionId) -> String {
    let (table, participant, own_row) = (kind.table(), literal(&names.owner()), own_row(names));
    let began_here = began_here();
    kind.reading(format!(
        "select 1 from {table} where participant = {participant} and transaction = '{transaction}' \
         union all select 1 from unanimo_participants where {own_row} \
         and (closed_below > '{transaction}' or not (is_confirmed and {began_here}))"
    ))
}

/// Reads the record before the mark, because a record is deleted only after its commit. Reads the watermark
/// last, because a mark is deleted only below it. `also` is the query for a reservation, or empty.
///
/// Reads the record again after a reservation, because the first read may have found the record of an earlier
/// run, with another result.
fn select_stored(names: &Names, transaction: TransactionId, also: &str) -> String {
    let participant = literal(&names.owner());
    let (promise, journal) = (select_promise(names, transaction), select_journal(names));
    let again = if also.is_empty() { "" } else { &promise };
    format!(
        "{promise}; select 'mark', request from unanimo_marks \
         where participant = {participant} and transaction = '{transaction}'; {also}; {again}; {journal}"
    )
}

fn select_promise(names: &Names, transaction: TransactionId) -> String {
    let participant = literal(&names.owner());
    format!(
        "select 'promise', position, encode(record, 'hex') from unanimo_promises \
         where participant = {participant} and transaction = '{transaction}'"
    )
}

fn select_journal(names: &Names) -> String {
    let (own_row, began_here) = (own_row(names), began_here());
    format!(
        "select 'journal', generation, is_confirmed and {began_here}, closed_below from unanimo_participants where {own_row}"
    )
}

/// Reads the address of a process, and whether a later process has the same address. Returns no row if the
/// process is dead.
pub(crate) fn address_of(names: &Names, process: &str) -> String {
    let (participant, process) = (literal(&names.owner()), literal(process));
    format!(
        "select address, exists (select from unanimo_processes later where later.participant = {participant} \
         and later.address = holder.address and later.seen > holder.seen) from unanimo_processes holder \
         where participant = {participant} and process = {process} and seen > now() - {LIVENESS_TIMEOUT}"
    )
}
