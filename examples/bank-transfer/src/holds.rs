//! Holds: how a bank keeps its promises without locking accounts.
//!
//! Between its Yes and the decision, a bank must stay able to apply the operation. If two transfers each take
//! 60 from an account of 100, only one may get a Yes. So a prepared debit *holds* its amount, and the next
//! debit sees only what is left. Transfers of a busy account do not wait for each other.
//!
//! A promise must also survive a crash, so it may rely only on money that is on disk. Suppose a credit of 50
//! is applied in memory, a debit spends it and gets a Yes, and the bank crashes. After the restart the
//! balance lacks the 50, and the debit's commit may arrive before the credit's. So a credit can be spent only
//! once it is *settled*, that is, on disk. For the same reason only a settled debit makes room below the
//! largest balance.
//!
//! An operation passes through [`Holds::promise`], [`Holds::apply`] and [`Holds::settle`], or ends with
//! [`Holds::release`].

use std::collections::HashMap;

use thiserror::Error;
use unanimo_participant::TransactionId;

use crate::{AccountId, Cents, Operation};

/// The holds of one bank. They are in memory only; after a restart the participant's journal restores them.
#[derive(Debug, Default)]
pub struct Holds {
    accounts: HashMap<AccountId, AccountHolds>,
    promises: HashMap<TransactionId, Operation>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct AccountHolds {
    promised: Flow,
    applied: Flow,
}

/// The sums of an account's debits and credits, in cents. They cannot overflow: each adds up at most a few
/// thousand amounts of at most [`Cents::MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Flow {
    out: u128,
    r#in: u128,
}

/// A refused operation. The text before the colon is the kind of refusal.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The account does not exist.
    #[error("unknown account: {account}")]
    UnknownAccount {
        /// The account that was requested and not found.
        account: AccountId,
    },
    /// The balance minus the holds is too small.
    #[error("insufficient funds: {account} has {available} available, {needed} is needed")]
    InsufficientFunds {
        /// The account that was to be debited.
        account: AccountId,
        /// The balance minus the holds.
        available: Cents,
        /// The requested amount.
        needed: Cents,
    },
    /// The new balance could exceed [`Cents::MAX`].
    #[error("balance too large: {account} cannot take another {amount}")]
    BalanceTooLarge {
        /// The account that was to be credited.
        account: AccountId,
        /// The amount of the credit.
        amount: Cents,
    },
}

impl Holds {
    /// Checks an operation against the balances and takes its holds. `balance` returns None for an account
    /// that is not open.
    pub fn promise<E>(
        &mut self,
        transaction: TransactionId,
        operation: Operation,
        mut balance: impl FnMut(AccountId) -> Result<Option<Cents>, E>,
    ) -> Result<Result<(), Refusal>, E> {
        // A retried prepare replaces its earlier holds.
        self.release(transaction);
        let needed = operation.amount();
        for account in operation.accounts() {
            let balance = balance(account)?;
            let checked = if operation.debited() == Some(account) {
                self.check(account, needed, balance)
            } else {
                self.check_room(account, needed, balance)
            };
            if let Err(refusal) = checked {
                return Ok(Err(refusal));
            }
        }
        self.hold(transaction, operation);
        Ok(Ok(()))
    }

    /// Whether a debit of this amount could be prepared. Takes no holds.
    pub fn check(&self, account: AccountId, needed: Cents, balance: Option<Cents>) -> Result<(), Refusal> {
        let Some(balance) = balance else {
            return Err(Refusal::UnknownAccount { account });
        };
        let held = self.accounts.get(&account).copied().unwrap_or_default();
        let available = held.available(balance);
        if available < needed {
            return Err(Refusal::InsufficientFunds {
                account,
                available,
                needed,
            });
        }
        Ok(())
    }

    /// Whether a credit of this amount could be prepared.
    fn check_room(&self, account: AccountId, amount: Cents, balance: Option<Cents>) -> Result<(), Refusal> {
        let Some(balance) = balance else {
            return Err(Refusal::UnknownAccount { account });
        };
        let held = self.accounts.get(&account).copied().unwrap_or_default();
        if !held.has_room(balance, amount) {
            return Err(Refusal::BalanceTooLarge { account, amount });
        }
        Ok(())
    }

    /// Whether all changes of the operation's accounts are on disk.
    pub fn are_settled(&self, operation: Operation) -> bool {
        let is_settled = |account| {
            let held = self.accounts.get(&account);
            held.is_none_or(|held| held.applied == Flow::default())
        };
        operation.accounts().all(is_settled)
    }

    /// Whether the transaction has holds.
    pub fn is_prepared(&self, transaction: TransactionId) -> bool {
        self.promises.contains_key(&transaction)
    }

    /// Takes the holds of an operation without checking balances. Recovery calls this directly, because the
    /// operation is already prepared.
    pub fn hold(&mut self, transaction: TransactionId, operation: Operation) {
        self.release(transaction);
        self.promises.insert(transaction, operation);
        self.change(operation, |held| &mut held.promised, |sum, amount| sum + amount);
    }

    /// Releases a transaction's holds, if any.
    pub fn release(&mut self, transaction: TransactionId) {
        if let Some(operation) = self.promises.remove(&transaction) {
            self.change(operation, |held| &mut held.promised, subtract);
        }
    }

    /// Marks an operation as applied, but not yet on disk.
    pub fn apply(&mut self, transaction: TransactionId, operation: Operation) {
        self.release(transaction);
        self.change(operation, |held| &mut held.applied, |sum, amount| sum + amount);
    }

    /// Marks an applied operation as durable.
    pub fn settle(&mut self, operation: Operation) {
        self.change(operation, |held| &mut held.applied, subtract);
    }

    fn change(
        &mut self,
        operation: Operation,
        flow: impl Fn(&mut AccountHolds) -> &mut Flow,
        change: impl Fn(u128, u128) -> u128,
    ) {
        let amount = u128::from(operation.amount().get());
        for account in operation.accounts() {
            let held = self.accounts.entry(account).or_default();
            let flow = flow(held);
            let sum = if operation.debited() == Some(account) {
                &mut flow.out
            } else {
                &mut flow.r#in
            };
            *sum = change(*sum, amount);
            if *held == AccountHolds::default() {
                self.accounts.remove(&account);
            }
        }
    }
}

fn subtract(sum: u128, amount: u128) -> u128 {
    match sum.checked_sub(amount) {
        Some(rest) => rest,
        None => unreachable!("{amount} cents are released, but only {sum} are held"),
    }
}

impl AccountHolds {
    /// The balance available for debits.
    fn available(&self, balance: Cents) -> Cents {
        let rest = u128::from(balance.get()).saturating_sub(self.promised.out + self.applied.r#in);
        // At most the balance, so the conversion succeeds.
        u64::try_from(rest)
            .ok()
            .and_then(Cents::new)
            .unwrap_or(Cents::ZERO)
    }

    /// Whether the balance stays within its maximum after this credit, whatever the outcome of other
    /// transactions.
    fn has_room(&self, balance: Cents, amount: Cents) -> bool {
        let worst_case = u128::from(balance.get()) + self.promised.r#in + self.applied.out;
        worst_case + u128::from(amount.get()) <= u128::from(Cents::MAX.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::Timestamp;

    const A: &str = "north-000001";
    const B: &str = "north-000002";

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1_000 + number), 0)
    }

    fn cents(cents: u64) -> Cents {
        Cents::new(cents).unwrap()
    }

    fn debit(amount: u64) -> Operation {
        Operation::Debit {
            account: A.parse().unwrap(),
            amount: cents(amount),
        }
    }

    fn credit(amount: u64) -> Operation {
        Operation::Credit {
            account: A.parse().unwrap(),
            amount: cents(amount),
        }
    }

    /// Prepares an operation on accounts that all have this balance.
    fn promise(holds: &mut Holds, number: u64, operation: Operation, balance: Cents) -> Result<(), String> {
        let balance = |_| Ok::<_, ()>(Some(balance));
        holds
            .promise(tx(number), operation, balance)
            .unwrap()
            .map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn held_money_is_not_available() {
        let mut holds = Holds::default();
        assert_eq!(promise(&mut holds, 1, debit(60), cents(100)), Ok(()));
        assert_eq!(
            promise(&mut holds, 2, debit(41), cents(100)).unwrap_err(),
            "insufficient funds: north-000001 has 0.40 available, 0.41 is needed"
        );
        assert_eq!(promise(&mut holds, 2, debit(40), cents(100)), Ok(()));
        holds.release(tx(1));
        assert_eq!(promise(&mut holds, 3, debit(60), cents(100)), Ok(()));
        // A retried prepare takes no second hold.
        assert_eq!(promise(&mut holds, 3, debit(60), cents(100)), Ok(()));
    }

    #[test]
    fn a_prepared_credit_is_not_available() {
        let mut holds = Holds::default();
        assert_eq!(promise(&mut holds, 1, credit(50), cents(100)), Ok(()));
        assert!(promise(&mut holds, 2, debit(101), cents(100)).is_err());
    }

    #[test]
    fn a_credit_is_available_once_it_is_on_disk() {
        let mut holds = Holds::default();
        assert_eq!(promise(&mut holds, 1, credit(50), cents(100)), Ok(()));
        holds.apply(tx(1), credit(50));
        assert!(promise(&mut holds, 2, debit(101), cents(150)).is_err());
        assert_eq!(promise(&mut holds, 2, debit(100), cents(150)), Ok(()));
        holds.settle(credit(50));
        assert_eq!(promise(&mut holds, 3, debit(50), cents(150)), Ok(()));
    }

    #[test]
    fn only_a_durable_debit_frees_room_under_the_balance_limit() {
        let mut holds = Holds::default();
        assert_eq!(promise(&mut holds, 1, debit(50), Cents::MAX), Ok(()));
        holds.apply(tx(1), debit(50));
        let balance = Cents::MAX.checked_sub(cents(50)).unwrap();
        assert_eq!(
            promise(&mut holds, 2, credit(1), balance).unwrap_err(),
            "balance too large: north-000001 cannot take another 0.01"
        );
        holds.settle(debit(50));
        assert_eq!(promise(&mut holds, 2, credit(30), balance), Ok(()));
        assert!(
            promise(&mut holds, 3, credit(21), balance).is_err(),
            "a prepared credit must count toward the balance limit"
        );
    }

    #[test]
    fn an_unknown_account_is_refused_and_nothing_is_held() {
        let mut holds = Holds::default();
        let (from, to) = (A.parse().unwrap(), B.parse().unwrap());
        let operation = Operation::Transfer {
            from,
            to,
            amount: cents(1),
        };
        let only_a = |account| Ok::<_, ()>((account == from).then_some(cents(100)));
        let refusal = holds.promise(tx(1), operation, only_a).unwrap().unwrap_err();
        assert_eq!(refusal.to_string(), "unknown account: north-000002");
        assert!(holds.accounts.is_empty() && holds.promises.is_empty());
    }

    #[test]
    fn no_holds_remain_after_all_are_released() {
        let mut holds = Holds::default();
        holds.hold(tx(1), debit(10));
        holds.hold(tx(2), credit(20));
        holds.apply(tx(2), credit(20));
        holds.settle(credit(20));
        holds.release(tx(1));
        holds.release(tx(1));
        assert!(holds.accounts.is_empty() && holds.promises.is_empty());
    }
}
