//! The table of branches, in the service's own database.
//!
//! A promise inserts the row of a reservation. After the commit of a reservation or an XA branch the row is a
//! *mark*: it shows that a missing promise was committed, and not removed by hand.

use mysql_async::Params;
use unanimo_participant::TransactionId;
use unanimo_participant::database::reservations::Member;

use crate::names::Names;

pub(crate) const TABLE: &str = "unanimo_branches";

/// An SQL expression for `read_only`, which is a number before MariaDB 12, and a word such as `OFF` from 12
/// on.
pub(crate) const IS_READ_ONLY: &str = "concat(@@read_only) not in ('0', 'OFF')";

/// Adds reservations. An operation is sent as hexadecimal digits, because the server would convert other values
/// to the character set of the session.
pub(crate) fn insert_reservations(names: &Names, batch: &[&Member]) -> String {
    let (participant, incarnation) = (names.owner(), names.incarnation);
    let row = |member: &&Member| {
        let (transaction, operation) = (member.transaction, bytes_literal(&member.operation));
        format!("('{participant}', '{transaction}', '{incarnation}', {operation}, 0)")
    };
    let rows: Vec<String> = batch.iter().map(row).collect();
    format!("insert into {TABLE} values {}", rows.join(", "))
}

/// The empty string as an SQL literal. `sql_mode = empty_string_is_null` turns `''` into null.
pub(crate) const EMPTY: &str = "_ascii x''";

/// Bytes as an SQL literal.
pub(crate) fn bytes_literal(bytes: &[u8]) -> String {
    format!("x'{}'", hex::encode(bytes))
}

pub(crate) fn insert_mark(names: &Names, transaction: TransactionId) -> String {
    let (participant, incarnation) = (names.owner(), names.incarnation);
    format!("insert into {TABLE} values ('{participant}', '{transaction}', '{incarnation}', null, 1)")
}

/// Counts a commit, with the values of [`key`]. A retried commit also changes the row, so that it returns
/// only when the first commit is durable. The reply to the first commit may have been lost.
pub(crate) const COUNT_COMMIT: &str =
    "update unanimo_branches set commits = commits + 1 where participant = ? and transaction = ?";

/// The values that select the row of a transaction.
pub(crate) fn key(names: &Names, transaction: TransactionId) -> Params {
    (names.owner(), transaction.to_string()).into()
}

/// Returns a row if the transaction is committed.
pub(crate) fn find_mark(names: &Names, transaction: TransactionId) -> String {
    format!(
        "select 1 from {TABLE} where {} and commits > 0",
        row_filter(names, transaction)
    )
}

/// Locks the row of a transaction, if it exists. Fails if another SQL transaction has locked the row, such as
/// the XA branch that inserted it.
pub(crate) fn lock_mark(names: &Names, transaction: TransactionId) -> String {
    format!(
        "select 1 from {TABLE} where {} for update nowait",
        row_filter(names, transaction)
    )
}

/// Like [`lock_mark`], for all marks of the participant. `count(*)` would not do, because MySQL may count
/// without locks.
pub(crate) fn lock_marks(names: &Names) -> String {
    format!(
        "select max(commits) from {TABLE} where participant = '{}' for update nowait",
        names.owner()
    )
}

/// Adds a mark that belongs to no transaction, unless it exists. The next run deletes it with the other marks
/// of this run.
pub(crate) fn insert_placeholder(names: &Names) -> String {
    let (participant, incarnation) = (names.owner(), names.incarnation);
    format!("insert ignore into {TABLE} values ('{participant}', '{incarnation}', '{incarnation}', null, 1)")
}

/// Upserts a dummy mark that belongs to no transaction, so that the commit has to flush the log. Connections
/// use different rows, because with a binary log a row stays locked during the flush, which would rule out
/// group commit. `sql_mode = oracle` has no `%` operator.
pub(crate) fn touch(names: &Names) -> String {
    let (participant, incarnation) = (names.owner(), names.incarnation);
    format!(
        "insert into {TABLE} values ('{participant}', concat('{incarnation}/', mod(connection_id(), 64)), '{incarnation}', null, 1) \
         on duplicate key update commits = mod(commits, 2) + 1"
    )
}

fn row_filter(names: &Names, transaction: TransactionId) -> String {
    format!(
        "participant = '{}' and transaction = '{transaction}'",
        names.owner()
    )
}

/// Reads the reservations that wait for their decision.
pub(crate) fn reservations(names: &Names) -> String {
    format!(
        "select transaction from {TABLE} where participant = '{}' and commits = 0",
        names.owner()
    )
}

/// Like [`reservations`], for this run only.
pub(crate) fn own_reservations(names: &Names) -> String {
    format!("{} and started_by = '{}'", reservations(names), names.incarnation)
}

/// Reads a batch of marks of earlier runs. Leaves out the marks of transactions that were unfinished when
/// this run started, because their commits, and no others, may be retried.
pub(crate) fn old_marks(names: &Names, unfinished: &[TransactionId], limit: u64) -> String {
    let except = match unfinished {
        [] => String::new(),
        unfinished => format!("and transaction not in ({})", list(unfinished)),
    };
    format!(
        "select transaction from {TABLE} where participant = '{}' and commits > 0 and started_by <> '{}' {except} limit {limit}",
        names.owner(),
        names.incarnation
    )
}

/// Deletes the marks of these transactions. Looks up each row by its key, because a scan would wait for the
/// marks of prepared XA branches.
pub(crate) fn delete_marks(names: &Names, transactions: Vec<String>) -> String {
    delete_by_key(names, TABLE, transactions, "commits > 0")
}

/// Deletes the rows of these transactions that satisfy `condition`, and locks no rows of other transactions.
pub(crate) fn delete_by_key(
    names: &Names,
    table: &str,
    transactions: Vec<String>,
    condition: &str,
) -> String {
    let listed = serde_json::Value::from(transactions).to_string();
    format!(
        "/*M! set statement sql_safe_updates = 0 for */ delete /*+ set_var(sql_safe_updates = 0) */ mark \
         from json_table(convert({} using ascii), '$[*]' \
         columns (id char(36) character set ascii collate ascii_bin path '$')) listed \
         straight_join {table} mark force index (primary) on mark.participant = '{}' and mark.transaction = listed.id \
         where {condition}",
        bytes_literal(listed.as_bytes()),
        names.owner()
    )
}

pub(crate) fn list(transactions: &[TransactionId]) -> String {
    let quoted: Vec<String> = transactions.iter().map(|one| format!("'{one}'")).collect();
    quoted.join(", ")
}
