//! The changes that the benchmark makes, as operations of a bank.

use bytes::Bytes;
use reference_bank::{AccountId, BankName, Cents, Operation};
use serde::{Deserialize, Serialize};
use tonic::Status;
use unanimo_core::TransactionId;
use unanimo_postgres::{BoxError, Vote};

use crate::wire;

/// The name in the accounts of every bank. The benchmark has more banks than there are names, and tells them
/// apart by their participant ids.
pub(super) const BANK: BankName = BankName::North;

/// The operation that adds `amount` to an account: a debit if the amount is negative, otherwise a credit. The
/// benchmark's calls and plain statements have changes in this signed form.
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

pub(super) fn to_account(number: u32) -> Result<AccountId, Status> {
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
pub(super) fn account_and_amount(operation: Operation) -> (AccountId, i64) {
    match operation {
        Operation::Debit { account, amount } => (account, -amount.get().cast_signed()),
        Operation::Credit { account, amount } => (account, amount.get().cast_signed()),
        Operation::Transfer { .. } => unreachable!("{operation:?} changes two accounts"),
    }
}

/// Adds a signed amount to an account. JSON is the only form that a transaction over HTTP can have.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct JsonChange {
    pub(crate) account: u32,
    pub(crate) amount: i64,
}

/// Reads a [`JsonChange`]. `None` for a bank's own operations, none of which begins with a brace.
pub(super) fn read_change(operation: &[u8]) -> Option<Operation> {
    if !operation.starts_with(b"{") {
        return None;
    }
    let JsonChange { account, amount } = serde_json::from_slice(operation).ok()?;
    to_operation(account, amount).ok()
}

/// The id and the operation of a call without a transaction.
pub(super) fn read_plain_change(
    request: &wire::ChangePlainlyRequest,
) -> Result<(TransactionId, Operation), Status> {
    let id = <[u8; 16]>::try_from(request.id.as_ref())
        .ok()
        .and_then(|id| TransactionId::from_u128(u128::from_be_bytes(id)).ok())
        .ok_or_else(|| Status::invalid_argument("field id: expected the 16 bytes of a UUIDv7"))?;
    Ok((id, to_operation(request.account, request.amount)?))
}

/// Decodes the operation of a branch at a bank in a database, whose statements change one account.
pub(super) fn decode_change(bytes: &[u8]) -> Result<Operation, BoxError> {
    if let Some(change) = read_change(bytes) {
        return Ok(change);
    }
    match Operation::decode(bytes)? {
        Operation::Transfer { .. } => Err("this bank takes only debits and credits".into()),
        change => Ok(change),
    }
}

/// The operation of an escrow that adds `amount` to an account.
pub(crate) fn to_escrow_operation(account: u32, amount: i64) -> Bytes {
    let account = AccountId::new(BANK, account);
    let entry = if amount < 0 { "debit" } else { "credit" };
    format!(
        r#"{{"{entry}":{{"key":"{account}","amount":{}}}}}"#,
        amount.unsigned_abs()
    )
    .into()
}

/// The result of a call within an interactive transaction, which refuses with an error instead of a vote.
pub(super) fn to_result(vote: Vote) -> Result<(), BoxError> {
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
            assert_eq!(
                account_and_amount(decode_change(&bytes).unwrap()),
                (AccountId::new(BANK, 77), amount)
            );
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
