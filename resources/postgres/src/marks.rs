//! The table of marks: a row for each transaction, committed together with its effects.
//!
//! After a crash the mark shows whether a missing prepared transaction was committed, or rolled back by hand.

use unanimo_core::RequestHash;
use unanimo_participant::TransactionId;
use unanimo_sql::postgres::quoting::literal;

use crate::names::{Incarnation, Names};

/// The name of the table. The server finds it by the connection's `search_path`.
pub(crate) const TABLE: &str = "unanimo_marks";

/// A setting that lasts until the end of the branch's SQL transaction, and so shows whether this transaction
/// is still open.
pub(crate) const SETTING: &str = "unanimo.transaction";

/// An SQL expression for the transaction's id. A null result makes the insert of a mark fail. It is null if
/// the operation has ended its SQL transaction, which clears the setting. It is also null if the operation
/// has changed `application_name`, because after a failure the session could then not be found and ended.
pub(crate) const OPEN_TRANSACTION_ID: &str = "case when starts_with(current_setting('application_name'), 'unanimo/') \
     then nullif(current_setting('unanimo.transaction', true), '')::uuid end";

/// Replaces `synchronous_commit = off`, which the service or a changed configuration may have set, so that a
/// promise or a commit waits for the disk and the synchronous standbys. Keeps any other value, including
/// `local`, which waits for the disk only.
pub(crate) const FORCE_SYNCHRONOUS_COMMIT: &str = "set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)";

/// Like [`FORCE_SYNCHRONOUS_COMMIT`], for a whole session, because `COMMIT PREPARED` cannot follow a
/// statement in its transaction. A session-level value overrides later reloads of the configuration, so
/// `local` and `remote_write` are not set for the session: a reload may raise them.
pub(crate) const KEEP_SYNCHRONOUS_COMMIT: &str = "select set_config('synchronous_commit', replace(setting, 'off', 'on'), false) \
     from current_setting('synchronous_commit') setting where setting not in ('local', 'remote_write')";

/// A true condition that enables warnings until the end of the SQL transaction, if the service has turned
/// them off. Only a warning reveals a cancelled wait for the synchronous standbys.
pub(crate) const ENABLE_WARNINGS: &str = "(current_setting('client_min_messages') <> 'error' \
     or set_config('client_min_messages', 'warning', true) is not null)";

/// Inserts the mark. Disables the statement timeout: if it interrupted a `PREPARE TRANSACTION` that waits for
/// a synchronous standby, the server would report success.
///
/// `request` is an SQL expression: the hash of the request, or null for a participant with a data folder. The
/// statement reads each setting first, because that is cheaper than setting it. It ends with the `where`
/// clause.
pub(crate) fn insert(table: &str, names: &Names, incarnation: Incarnation, request: &str) -> String {
    let participant = literal(&names.owner());
    format!(
        "insert into {table} select {participant}, {OPEN_TRANSACTION_ID}, '{incarnation}', {request} \
         where (current_setting('statement_timeout') = '0' or set_config('statement_timeout', '0', true) is not null) \
         and (current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'on', true) is not null) \
         and {ENABLE_WARNINGS}"
    )
}

/// Reads the table's name with its schema, quoted for SQL.
pub(crate) const QUALIFIED_NAME: &str =
    "select (pg_identify_object('pg_class'::regclass, 'unanimo_marks'::regclass, 0)).identity";

/// Wraps statements that read the table: see [`after_lock`].
pub(crate) fn reading(statements: &str) -> String {
    after_lock("access share", statements)
}

/// Wraps statements that change the table: see [`after_lock`].
pub(crate) fn writing(statements: &str) -> String {
    after_lock("row exclusive", statements)
}

/// Locks the table with a short timeout, and then runs the statements. Maintenance such as `VACUUM FULL`
/// waits for every prepared transaction, so statements that queued behind it would occupy the connections
/// that have to end these transactions.
///
/// The statements must have no `begin`: the server runs them in one implicit transaction, which an error does
/// not leave open.
fn after_lock(mode: &str, statements: &str) -> String {
    format!(
        "set local lock_timeout = '100ms'; lock table {TABLE} in {mode} mode; set local lock_timeout to default; {statements}"
    )
}

/// Returns a row if the transaction was committed.
pub(crate) fn find(names: &Names, transaction: TransactionId) -> String {
    let participant = literal(&names.owner());
    reading(&format!(
        "select 1 from {TABLE} where participant = {participant} and transaction = '{transaction}'"
    ))
}

/// Like [`find`], but also writes the mark again. The first commit may have been interrupted while it waited
/// for the synchronous standbys. Committing the new write waits for them again, which also makes the first
/// commit durable.
pub(crate) fn rewrite(names: &Names, transaction: TransactionId) -> String {
    let participant = literal(&names.owner());
    writing(&format!(
        "update {TABLE} set prepared_by = prepared_by where participant = {participant} and transaction = '{transaction}' \
         and {FORCE_SYNCHRONOUS_COMMIT} is not null returning 1"
    ))
}

/// A durability barrier: inserts and deletes a row, so that the commit waits until all earlier commits are on
/// the disk and the synchronous standbys. The key is unique to this SQL transaction, so the insert neither
/// waits for another transaction nor visits dead rows.
pub(crate) fn barrier() -> String {
    let key = "lpad(pg_current_xact_id()::text, 32, '0')::uuid";
    writing(&format!(
        "set transaction isolation level read committed; \
         insert into {TABLE} select '', {key}, '' where {FORCE_SYNCHRONOUS_COMMIT} is not null; \
         delete from {TABLE} where participant = '' and transaction = {key}"
    ))
}

/// Inserts the mark of a transaction that an operator has committed by hand.
pub(crate) fn settle(names: &Names, transaction: TransactionId, request: RequestHash) -> String {
    let (participant, request) = (literal(&names.owner()), hex::encode(request.as_bytes()));
    writing(&format!(
        "insert into {TABLE} values ({participant}, '{transaction}', '{}', '{request}') on conflict do nothing",
        Incarnation::SHARED
    ))
}

/// Deletes a batch of marks of earlier runs. Keeps the marks of transactions that were unfinished when this
/// run started, because only those transactions can still get a repeated Commit.
pub(crate) fn delete_old_marks(names: &Names, unfinished: &[TransactionId], limit: usize) -> String {
    let (participant, incarnation): (_, Incarnation) = (literal(&names.owner()), names.incarnation);
    let unfinished = array(unfinished);
    writing(&format!(
        "delete from {TABLE} where ctid = any(array(select ctid from {TABLE} where participant = {participant} \
         and prepared_by <> '{incarnation}' and transaction <> all({unfinished}) limit {limit}))"
    ))
}

/// Deletes the marks of these transactions, with an asynchronous commit. If a crash undoes the commit, the
/// marks are later deleted as marks of an earlier run.
pub(crate) fn delete(names: &Names, transactions: &[TransactionId]) -> String {
    writing(&delete_by_key(names, TABLE, transactions))
}

/// Deletes from a table the rows of these transactions, with an asynchronous commit. The SQL ends with the
/// `where` clause, so a caller can append conditions.
///
/// If the table has few live rows, the planner may scan it and apply the list of ids as a filter. The
/// `between` condition then keeps the scan away from the dead rows that an old or prepared transaction
/// retains. A subquery for each key would also avoid them, but takes up to twice as long on a table without
/// dead rows.
pub(crate) fn delete_by_key(names: &Names, table: &str, transactions: &[TransactionId]) -> String {
    let [first, last] = [transactions.iter().min(), transactions.iter().max()]
        .map(|bound| bound.map_or("null".to_owned(), |bound| format!("'{bound}'")));
    let (participant, transactions) = (literal(&names.owner()), array(transactions));
    format!(
        "set local synchronous_commit = off; delete from {table} where participant = {participant} \
         and transaction between {first} and {last} and transaction = any({transactions})"
    )
}

pub(crate) fn array(transactions: &[TransactionId]) -> String {
    let transactions: Vec<String> = transactions.iter().map(ToString::to_string).collect();
    format!("'{{{}}}'::uuid[]", transactions.join(","))
}
