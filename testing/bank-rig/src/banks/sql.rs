//! The operations of a bank in a database, as far as they are the same on every product.

use reference_bank::holds::Refusal;
use reference_bank::{AccountId, Cents, Operation};
use unanimo_core::Vote;

use crate::BoxError;

/// A bank's statements, in the SQL transaction of a branch.
pub trait Statements: Send {
    /// Changes a balance. False if there is no such account, or too little money.
    fn add(&mut self, account: AccountId, cents: i64) -> impl Future<Output = Result<bool, BoxError>> + Send;

    /// Inserts the operation into the ledger, under the id of the branch's transaction.
    fn record(&mut self, operation: Operation) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// What an account can spend. None if there is no such account.
    fn available(
        &mut self,
        account: AccountId,
    ) -> impl Future<Output = Result<Option<Cents>, BoxError>> + Send;
}

/// Changes the balances and writes the ledger: two statements for a debit or a credit.
pub async fn move_money(sql: &mut impl Statements, operation: Operation) -> Result<Vote, BoxError> {
    for (account, cents) in changes(operation) {
        if !sql.add(account, cents).await? {
            return refuse(sql, account, operation.amount()).await;
        }
    }
    sql.record(operation).await?;
    Ok(Vote::Yes)
}

/// The accounts of an operation, each with the change of its balance. Sorted, because two transfers between
/// the same accounts would deadlock otherwise.
pub(super) fn changes(operation: Operation) -> impl Iterator<Item = (AccountId, i64)> {
    let amount = operation.amount().get().cast_signed();
    let debit = operation.debited().map(|account| (account, -amount));
    let mut changes = [debit, operation.credited().map(|account| (account, amount))];
    changes.sort_unstable();
    changes.into_iter().flatten()
}

/// The columns `debited` and `credited` of an operation's row in the ledger.
pub fn ledger_accounts(operation: Operation) -> [Option<String>; 2] {
    [operation.debited(), operation.credited()].map(|account| account.as_ref().map(AccountId::to_string))
}

/// Votes `granted` if an amount is available.
pub(super) async fn check(
    sql: &mut impl Statements,
    account: AccountId,
    at_least: Cents,
    granted: Vote,
) -> Result<Vote, BoxError> {
    match sql.available(account).await? {
        Some(available) if available >= at_least => Ok(granted),
        _ => refuse(sql, account, at_least).await,
    }
}

/// Votes No, with the same reason as the bank on files.
pub(super) async fn refuse(
    sql: &mut impl Statements,
    account: AccountId,
    needed: Cents,
) -> Result<Vote, BoxError> {
    let refusal = match sql.available(account).await? {
        None => Refusal::UnknownAccount { account },
        Some(available) => Refusal::InsufficientFunds {
            account,
            available,
            needed,
        },
    };
    Ok(Vote::no(refusal.to_string()))
}
