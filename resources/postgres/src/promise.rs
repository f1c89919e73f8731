//! How the server keeps a promise, and how old the promise is.
//!
//! A service chooses one of two kinds: a prepared transaction, or a committed row in the table of
//! reservations. Each kind keeps the marks of its commits in a table of its own, and this module has the SQL
//! that differs between them. Ages are taken from the server's clock, which all processes of a participant
//! share.

use std::time::Duration;

use unanimo_participant::TransactionId;
use unanimo_sql::postgres::quoting::literal;

use crate::names::{Incarnation, Names};
use crate::{marks, reservation_table};

/// How the server stores a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromiseKind {
    /// A prepared transaction.
    Prepared,
    /// A row in the table of reservations.
    Reserved,
}

impl PromiseKind {
    /// The name of the API method that selects this kind. The shared journal stores this text, so it must not
    /// change.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Prepared => "Postgres::operation",
            Self::Reserved => "Postgres::reservation",
        }
    }

    /// The table that stores the marks.
    pub(crate) fn table(self) -> &'static str {
        match self {
            Self::Prepared => marks::TABLE,
            Self::Reserved => reservation_table::TABLE,
        }
    }

    /// The condition that a row of the [`table`](Self::table) is a mark.
    pub(crate) fn is_mark(self) -> &'static str {
        match self {
            Self::Prepared => "true",
            Self::Reserved => "operation is null",
        }
    }

    /// A subquery that returns a row if the transaction in this SQL expression has a mark. The `offset` makes
    /// the server look up the mark by its key, instead of joining the table by a scan.
    pub(crate) fn select_mark(self, names: &Names, transaction: &str) -> String {
        let (table, is_mark, participant) = (self.table(), self.is_mark(), literal(&names.owner()));
        format!(
            "select from {table} where participant = {participant} and transaction = {transaction} and {is_mark} offset 0"
        )
    }

    /// A subquery that returns a row if the transaction in this SQL expression has an open promise in the
    /// shared journal.
    pub(crate) fn select_open_promise(self, names: &Names, transaction: &str) -> String {
        match self {
            Self::Prepared => format!(
                "select from pg_prepared_xacts where gid = {} || {transaction}::text || '/{}'",
                literal(&names.prefix()),
                Incarnation::SHARED
            ),
            Self::Reserved => format!(
                "select from {} where participant = {} and transaction = {transaction} and operation is not null",
                self.table(),
                literal(&names.owner())
            ),
        }
    }

    /// Reads which of these transactions have no mark.
    pub(crate) fn find_unmarked(self, names: &Names, transactions: &[TransactionId]) -> String {
        let (transactions, mark) = (marks::array(transactions), self.select_mark(names, "listed"));
        self.reading(format!(
            "select listed from unnest({transactions}) listed where not exists ({mark})"
        ))
    }

    /// Wraps statements that read marks: see [`marks::reading`]. Reservations need no wrapper, because they
    /// keep no lock on their table.
    pub(crate) fn reading(self, statements: String) -> String {
        match self {
            Self::Prepared => marks::reading(&statements),
            Self::Reserved => statements,
        }
    }

    /// Like [`reading`](Self::reading), for statements that change marks.
    pub(crate) fn writing(self, statements: String) -> String {
        match self {
            Self::Prepared => marks::writing(&statements),
            Self::Reserved => statements,
        }
    }
}

/// Age at which a promise counts as orphaned, because a healthy cluster decides earlier.
pub(crate) const ORPHAN_AGE: Duration = Duration::from_secs(2);

/// The SQL for the age of a timestamp column. A time in the future counts like one in the past: otherwise
/// orphaned promises would seem new for as long as the server's clock has stepped back.
pub(crate) fn age_seconds(column: &str) -> String {
    format!("abs(extract(epoch from now() - {column}))")
}
