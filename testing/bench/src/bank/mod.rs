//! The benchmark's banks, which apply the same changes with and without a transaction.
//!
//! A bank on files is the plain [`Bank`] of `examples/bank-transfer`, with its operations and holds. The
//! benchmark adds two things. `service` has the plain calls, which apply an operation without a transaction.
//! `change_journal` makes the bank's books durable with a small sequential write, because a checkpoint of the
//! table for each group of plain calls would make the baseline needlessly slow.
//!
//! Plain and transactional changes share the books and the journal, so the difference between them is the
//! cost of the transaction. A plain change is acknowledged after its forced write. A transactional change is
//! already durable in the participant's journal once it is prepared, so its record in the bank's journal can
//! linger and share a forced write with others.
//!
//! A bank that keeps its accounts in a database applies the same operations with SQL.
//!
//! [`Bank`]: reference_bank::bank::Bank

mod change_journal;
mod json;
mod on_mariadb;
mod on_postgres;
mod plain_sql;
mod service;
mod serving;
mod work;

use bytes::Bytes;
use reference_bank::{AccountId, BankName, Cents, Operation};
use tonic::Status;
use unanimo_postgres::{BoxError, Escrow, Vote};

pub(crate) use json::JsonChange;
pub(crate) use on_mariadb::MariaDbBank;
pub(crate) use on_postgres::PostgresBank;
pub use serving::{BankConfig, ServingError, serve};

/// The name in the accounts of every bank. The benchmark has more banks than there are names, and tells them
/// apart by their participant ids.
const BANK: BankName = BankName::North;

/// The operation that adds `amount` to an account: a debit if the amount is negative, otherwise a credit. The
/// benchmark's calls and SQL tables have changes in this signed form.
pub(crate) fn to_operation(account: u32, amount: i64) -> Result<Operation, Status> {
    let is_debit = amount < 0;
    let account = to_account(account)?;
    let amount = Cents::new(amount.unsigned_abs())
        .filter(|&cents| cents != Cents::ZERO)
        .ok_or_else(|| Status::invalid_argument(format!("the amount {amount} is zero or too large")))?;
    Ok(match is_debit {
        true => Operation::Debit { account, amount },
        false => Operation::Credit { account, amount },
    })
}

fn to_account(number: u32) -> Result<AccountId, Status> {
    match number < AccountId::NUMBERS {
        true => Ok(AccountId::new(BANK, number)),
        false => Err(Status::invalid_argument(format!(
            "the account number {number} has more than six digits"
        ))),
    }
}

/// The inverse of [`to_operation`].
///
/// # Panics
///
/// For a transfer within a bank, which neither [`to_operation`] nor [`decode_change`] returns.
fn account_and_amount(operation: Operation) -> (u32, i64) {
    match operation {
        Operation::Debit { account, amount } => (account.number(), -amount.get().cast_signed()),
        Operation::Credit { account, amount } => (account.number(), amount.get().cast_signed()),
        Operation::Transfer { .. } => unreachable!("{operation:?} changes two accounts"),
    }
}

/// Decodes the operation of a branch at a bank in a database, whose statements change one account.
fn decode_change(bytes: &[u8]) -> Result<Operation, BoxError> {
    if let Some(change) = json::read_change(bytes) {
        return Ok(change);
    }
    match Operation::decode(bytes)? {
        Operation::Transfer { .. } => Err("this bank takes only debits and credits".into()),
        change => Ok(change),
    }
}

/// The escrow of a bank in a database. It changes the same two tables as a plain statement.
fn escrow() -> Escrow {
    Escrow::new("accounts", "account", "balance").ledger("changes", ["id", "account", "amount"])
}

/// The operation of an escrow that adds `amount` to an account.
pub(crate) fn to_escrow_operation(account: u32, amount: i64) -> Bytes {
    let entry = if amount < 0 { "debit" } else { "credit" };
    format!(
        r#"{{"{entry}":{{"key":{account},"amount":{}}}}}"#,
        amount.unsigned_abs()
    )
    .into()
}

/// The result of a call within an interactive transaction, which refuses with an error instead of a vote.
fn to_result(vote: Vote) -> Result<(), BoxError> {
    match vote {
        Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => Ok(()),
        Vote::No { reason } => Err(reason.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_changes_round_trip() {
        for amount in [-i64::MAX, -1, 1, i64::MAX] {
            let bytes = to_operation(77, amount).unwrap().encode();
            assert_eq!(account_and_amount(decode_change(&bytes).unwrap()), (77, amount));
        }
    }

    #[test]
    fn other_changes_are_refused() {
        for (account, amount) in [(1, 0), (1, i64::MIN), (AccountId::NUMBERS, 1)] {
            assert!(to_operation(account, amount).is_err(), "{account}, {amount}");
        }
        let transfer = Operation::Transfer {
            from: AccountId::new(BANK, 1),
            to: AccountId::new(BANK, 2),
            amount: Cents::MAX,
        };
        assert!(decode_change(&transfer.encode()).is_err());
    }
}
