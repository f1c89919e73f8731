//! Escrow: a ready-made service for a balance or a stock with bounds.
//!
//! Each row has its balance, and the sums of the debits and of the credits that wait for their decision. An
//! operation gets a Yes only if the balance stays within its bounds however the pending ones end, so a
//! `confirm` cannot be refused, and decisions may be applied in any order.
//!
//! A batch locks its rows in the order of their keys, votes in memory, and then updates each row once.
//! `table` and `constraint` check the service's table at the start, `booking` has the arithmetic, and an
//! adapter supplies the two statements through [`BalanceRows`].

mod booking;
mod constraint;
mod table;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use crate::ResourceError;
pub use booking::{Amounts, BalanceRows, Balances, LedgerRow};
pub use constraint::Constraint;
pub use table::{Column, ColumnType, EscrowTable};

/// A balance or a stock with bounds, in a table of the service.
///
/// Initiators call `"debit"` and `"credit"` with `{"key": …, "amount": …}`, or `"entries"` with a list of
/// `{"debit": …}` and `{"credit": …}` that take effect together. A No is an [`EscrowRefusal`].
/// `docs/guides/escrow.md` has an example.
#[derive(Clone, Debug)]
pub struct Escrow {
    #[doc(hidden)]
    pub table: String,
    #[doc(hidden)]
    pub key: String,
    /// The columns of the balance, the pending debits and the pending credits.
    #[doc(hidden)]
    pub amounts: [String; 3],
    #[doc(hidden)]
    pub ledger: Option<(String, [String; 3])>,
    minimum: i64,
    maximum: i64,
}

impl Escrow {
    /// Keeps the integer column `balance` of `table` at zero or above. `key` is a column with a unique index,
    /// of an integer, text or UUID type. The table also needs the integer columns `pending_debits` and
    /// `pending_credits`, which start at zero, and a constraint for each bound, such as
    /// `check (balance - pending_debits >= 0)`.
    pub fn new(table: &str, key: &str, balance: &str) -> Self {
        Self {
            table: table.to_owned(),
            key: key.to_owned(),
            amounts: [balance, "pending_debits", "pending_credits"].map(str::to_owned),
            ledger: None,
            minimum: 0,
            maximum: i64::MAX,
        }
    }

    /// Names the columns for the sums of the debits and of the credits that wait for their decision.
    #[must_use]
    pub fn pending(mut self, debits: &str, credits: &str) -> Self {
        (self.amounts[1], self.amounts[2]) = (debits.to_owned(), credits.to_owned());
        self
    }

    /// The lowest balance that a debit may leave. Default 0; a negative one is an overdraft.
    #[must_use]
    pub fn minimum(mut self, minimum: i64) -> Self {
        self.minimum = minimum;
        self
    }

    /// The highest balance that a credit may leave. By default only the column's type limits it.
    #[must_use]
    pub fn maximum(mut self, maximum: i64) -> Self {
        self.maximum = maximum;
        self
    }

    /// Also inserts a row into `table` for each debit and credit, when it changes the balance. The columns get
    /// the transaction's id, the key, and the amount, which is negative for a debit.
    #[must_use]
    pub fn ledger(mut self, table: &str, columns: [&str; 3]) -> Self {
        self.ledger = Some((table.to_owned(), columns.map(str::to_owned)));
        self
    }
}

/// Why escrow refuses an operation. `key` is the key of the first entry that cannot be booked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the type's comment explains the one field")]
pub enum EscrowRefusal {
    /// No row has exactly this key.
    UnknownKey { key: Value },
    /// The amount is not a whole number from 1 to 2^63 - 1.
    InvalidAmount { key: Value },
    /// With the pending debits, the balance would fall below the minimum.
    BelowMinimum { key: Value },
    /// With the pending credits, the balance would exceed the maximum.
    AboveMaximum { key: Value },
    /// A number would not fit its column.
    Overflow { key: Value },
    /// The operation has no entries, or more than the limit.
    InvalidCount { limit: usize },
}

/// Escrow cannot start.
#[derive(Debug, Error)]
pub enum EscrowError {
    /// A table, a column, a constraint or a bound is unsuitable. The text has the remedy.
    #[error("cannot use escrow: {0}")]
    Unsuitable(String),
    /// The database cannot describe the table.
    #[error("cannot read the columns for escrow")]
    Database(#[from] ResourceError),
}
