//! Errors of an input file.

use std::fmt;

use reference_bank::AccountError;
use thiserror::Error;

use super::amount::AmountError;
use super::format::{HEADER, MAX_KEY_BYTES, MAX_LINE_BYTES, MAX_ROWS};
use crate::counted;

/// Maximum bad rows in an error's text; the others are counted.
pub(super) const MAX_BAD_ROWS_SHOWN: usize = 20;

/// The input is invalid. No process was started.
#[derive(Debug, Error)]
pub enum InputError {
    /// The file cannot be read.
    #[error("cannot read the input file {file}: {source}")]
    Unreadable {
        /// The input file's name, for the message.
        file: String,
        /// Why reading the file failed.
        source: std::io::Error,
    },
    /// The file is in a spreadsheet's native format.
    #[error("input file {file} is a workbook, such as .xlsx; save the sheet with the transfers as CSV")]
    Workbook {
        /// The input file's name, for the message.
        file: String,
    },
    /// The file has zero bytes, as UTF-16 without a byte-order mark does.
    #[error(
        "input file {file} is neither UTF-8 nor UTF-16 with a byte-order mark; save the file as \"CSV UTF-8\""
    )]
    NotText {
        /// The input file's name, for the message.
        file: String,
    },
    /// There is no header row.
    #[error(
        "input file {file}, row {row}: found {found:?}, but the columns have to be {}; \
         name each once in a row above the transfers",
        HEADER.join(",")
    )]
    BadHeader {
        /// The input file's name, for the message.
        file: String,
        /// The row that most resembles a header.
        row: u64,
        /// That row's content, shortened.
        found: String,
    },
    /// The file has no transfers.
    #[error("input file {file} has no transfers")]
    NoTransfers {
        /// The input file's name, for the message.
        file: String,
    },
    /// The file has more than [`MAX_ROWS`] transfers.
    #[error("input file {file}, row {row}: more than {MAX_ROWS} transfers; split the file")]
    TooManyRows {
        /// The input file's name, for the message.
        file: String,
        /// The first row above the limit.
        row: u64,
    },
    /// A line exceeds the length limit, so the file is probably not CSV.
    #[error(
        "input file {file}, row {row}: the line is longer than {MAX_LINE_BYTES} bytes; is this a CSV file?"
    )]
    LineTooLong {
        /// The input file's name, for the message.
        file: String,
        /// The number of the row with the long line.
        row: u64,
    },
    /// Some rows are bad.
    #[error(
        "input file {file} has {}; nothing was started{}",
        counted(*count, "bad row", "bad rows"),
        listed(bad, *count)
    )]
    BadRows {
        /// The input file's name, for the message.
        file: String,
        /// How many rows are bad in all; `bad` may list fewer.
        count: usize,
        /// The first bad rows.
        bad: Vec<BadRow>,
    },
}

fn listed(bad: &[BadRow], count: usize) -> String {
    let mut text: String = bad.iter().map(|row| format!("\n  {row}")).collect();
    if count > bad.len() {
        text.push_str(&format!("\n  and {} more", count - bad.len()));
    }
    text
}

/// A bad row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRow {
    /// The row's line number in the file, from 1.
    pub row: u64,
    /// The error in the row.
    pub problem: RowProblem,
}

impl fmt::Display for BadRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "row {}: {}", self.row, self.problem)
    }
}

/// The error in a row. Values are shortened.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RowProblem {
    /// The number of columns is wrong.
    #[error(
        "has {}, but the header has {expected}{}",
        counted(*found, "column", "columns"),
        surplus_hint(*found, *expected)
    )]
    Columns {
        /// Columns in the row.
        found: usize,
        /// Columns in the header.
        expected: usize,
    },
    /// A quote is not closed.
    #[error("has a quote that is never closed")]
    OpenQuote,
    /// The value is not text.
    #[error("column {column}: {value:?} is not UTF-8; save the file as \"CSV UTF-8\"")]
    NotUtf8 {
        /// The name of the column with the bad value.
        column: &'static str,
        /// The cell's content, as far as it can be shown as text.
        value: String,
    },
    /// The value is not an account.
    #[error("column {column}: {value:?} {problem}")]
    Account {
        /// The name of the column with the bad value.
        column: &'static str,
        /// The text of the rejected cell.
        value: String,
        /// Why the text is not an account.
        problem: AccountError,
    },
    /// Both accounts are the same.
    #[error("column to: {value:?} is also the account in column from; a transfer needs two accounts")]
    SameAccount {
        /// The account that both columns name.
        value: String,
    },
    /// The value is not an amount.
    #[error("column amount: {value:?} {problem}")]
    Amount {
        /// The text of the rejected cell.
        value: String,
        /// Why the text is not an amount.
        problem: AmountError,
    },
    /// The value is not a key.
    #[error("column key: {value:?} is not a key; use 1 to {MAX_KEY_BYTES} visible ASCII characters")]
    Key {
        /// The text of the rejected cell.
        value: String,
    },
    /// An earlier row has the same key.
    #[error("column key: {value:?} duplicates the key of row {first}; keys must be unique")]
    RepeatedKey {
        /// The key that both rows have.
        value: String,
        /// The earlier row.
        first: u64,
    },
}

fn surplus_hint(found: usize, expected: usize) -> &'static str {
    if found > expected {
        "; a value with a separator in it, such as a decimal comma, needs quotes around it"
    } else {
        ""
    }
}
