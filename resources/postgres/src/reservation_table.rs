//! The table of reservations, in the service's own database.
//!
//! A row with an operation is a reservation that waits for its decision. A row without one is a *mark*: it
//! shows that a missing promise was committed, and not removed by hand.

use std::time::Duration;

use tokio_postgres::SimpleQueryRow;
use unanimo_core::RequestHash;
use unanimo_participant::{ResourceError, Settlement, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::quoting::literal;

use crate::marks::{FORCE_SYNCHRONOUS_COMMIT, array, delete_by_key};
use crate::names::Names;
use crate::promise::age_seconds;
use crate::server::{OpenPromise, Server};

pub(crate) const TABLE: &str = "unanimo_reservations";

/// Whether the table exists, and this role may read it.
pub(crate) const IS_READABLE: &str =
    "select has_table_privilege(to_regclass('unanimo_reservations')::oid, 'select')";

/// Commits durably.
fn commit() -> String {
    format!("select {FORCE_SYNCHRONOUS_COMMIT}; commit")
}

/// Reads the operation of a reservation.
pub(crate) fn select_operation(names: &Names, transaction: TransactionId) -> String {
    format!(
        "select encode(operation, 'hex') from {TABLE} where {}",
        row_condition(names, transaction)
    )
}

/// Adds the mark of a transaction that an operator has committed by hand.
pub(crate) fn settle(names: &Names, transaction: TransactionId, request: RequestHash) -> String {
    let (participant, run) = (literal(&names.owner()), names.incarnation);
    let request = hex::encode(request.as_bytes());
    format!(
        "insert into {TABLE} values ({participant}, '{transaction}', '{run}', now(), '{request}', null) \
         on conflict (participant, transaction) do update set operation = null"
    )
}

/// Ends a reservation whose decision an operator has applied: turns it into a mark, or deletes it with its
/// record in the shared journal.
pub(crate) fn end_settled(
    names: &Names,
    transaction: TransactionId,
    settlement: Settlement,
    shares_journal: bool,
) -> String {
    let condition = row_condition(names, transaction);
    let end = match settlement {
        Settlement::Commit => format!("update {TABLE} set operation = null where {condition}"),
        Settlement::Abort => format!(
            "delete from {TABLE} where {condition} and operation is not null{}",
            delete_record(&condition, shares_journal)
        ),
    };
    format!("begin; {end}; {}", commit())
}

/// A further statement that deletes the record of a promise, if the journal is shared.
fn delete_record(condition: &str, shares_journal: bool) -> String {
    match shares_journal {
        true => format!("; delete from unanimo_promises where {condition}"),
        false => String::new(),
    }
}

/// Returns a row if the reservation waits for its decision, and writes the reservation again. The first
/// commit may have been interrupted while it waited for the synchronous standbys. Committing the new write
/// waits for them again, which also makes the first commit durable.
pub(crate) fn rewrite(names: &Names, transaction: TransactionId) -> String {
    format!(
        "update {TABLE} set reserved_by = reserved_by where {} and operation is not null and {FORCE_SYNCHRONOUS_COMMIT} is not null \
         returning 1",
        row_condition(names, transaction)
    )
}

/// Reads the state of a transaction, in the same row format as the journal's query.
pub(crate) fn find(names: &Names, transaction: TransactionId) -> String {
    format!(
        "select case when operation is null then 'mark' else 'prepared' end, request from {TABLE} where {}",
        row_condition(names, transaction)
    )
}

fn row_condition(names: &Names, transaction: TransactionId) -> String {
    let participant = literal(&names.owner());
    format!("participant = {participant} and transaction = '{transaction}'")
}

/// Reads the reservations without a decision, with their age, and whether this run has made them.
fn select_undecided(names: &Names) -> String {
    let (participant, run) = (literal(&names.owner()), names.incarnation);
    let age = age_seconds("reserved");
    format!(
        "select transaction, {age}, reserved_by = '{run}' from {TABLE} \
         where participant = {participant} and operation is not null order by transaction"
    )
}

/// Deletes a batch of marks of earlier runs. Keeps the marks of transactions that were unfinished when this
/// run started, because only those transactions can still get a repeated Commit.
pub(crate) fn delete_old_marks(names: &Names, unfinished: &[TransactionId], limit: usize) -> String {
    let (participant, run, unfinished) = (literal(&names.owner()), names.incarnation, array(unfinished));
    format!(
        "delete from {TABLE} where ctid = any(array(select ctid from {TABLE} where participant = {participant} \
         and operation is null and reserved_by <> '{run}' and transaction <> all({unfinished}) limit {limit})) returning 1"
    )
}

/// Deletes the marks of these transactions, with an asynchronous commit. If a crash undoes the commit, the
/// marks are later deleted as marks of an earlier run.
pub(crate) fn delete_marks(names: &Names, transactions: &[TransactionId]) -> String {
    let delete = delete_by_key(names, TABLE, transactions);
    format!("begin; {delete} and operation is null; commit")
}

/// The reservations without a decision.
pub(crate) async fn list_open(server: &Server) -> Result<Vec<OpenPromise>, ResourceError> {
    let rows = server.rows(&select_undecided(&server.names)).await?;
    let read = |row: &SimpleQueryRow| {
        let age = column(Some(row), 1).parse().ok()?;
        Some(OpenPromise {
            transaction: column(Some(row), 0).parse().ok()?,
            age: Duration::try_from_secs_f64(age).ok()?,
            is_from_this_run: column(Some(row), 2) == "t",
        })
    };
    Ok(rows.iter().filter_map(read).collect())
}

/// Whether a transaction has a reservation, or was committed since.
pub(crate) async fn has_reserved(server: &Server, transaction: TransactionId) -> Result<bool, ResourceError> {
    Ok(!server.rows(&find(&server.names, transaction)).await?.is_empty())
}
