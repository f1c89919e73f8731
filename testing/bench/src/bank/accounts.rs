//! A bank's accounts in memory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use thiserror::Error;
use unanimo_core::TransactionId;

use super::books::Books;
use super::{BankError, Change};

/// Balances and holds of one bank's accounts. Holds are restored at recovery from the participant's journal,
/// balances from the books (the bank's persistent table).
///
/// A debit must not spend money that other transactions hold. Nor may it spend unsynced credits, because a
/// crash would undo them.
pub(super) struct Accounts {
    books: Books,
    accounts: HashMap<u32, Account>,
    promises: HashMap<TransactionId, Change>,
    /// Committed changes that are not yet in the bank's change journal.
    unsynced: Vec<AppliedChange>,
    /// How many entries at the start of `unsynced` have been written to the books.
    written: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppliedChange {
    pub(super) id: TransactionId,
    pub(super) change: Change,
    /// False if the change had already been applied. It may still have to be recorded in the change journal.
    pub(super) is_new: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    balance: u64,
    /// Sum of debits held for prepared transactions.
    promised: u64,
    /// Sum of credits in the balance that are not on disk.
    unsynced_credits: u64,
}

/// A change that the account does not allow.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error("unknown account: {account}")]
    UnknownAccount { account: u32 },
    #[error("insufficient funds: account {account} has {available} available, {needed} is needed")]
    InsufficientFunds {
        account: u32,
        /// The balance without holds and unsynced credits.
        available: u64,
        needed: u64,
    },
}

impl Refusal {
    fn unknown(change: Change) -> Self {
        let account = change.account;
        Self::UnknownAccount { account }
    }
}

impl Account {
    fn check(&self, change: Change) -> Result<(), Refusal> {
        let available = self.balance.saturating_sub(self.promised + self.unsynced_credits);
        let needed = change.debited();
        if available < needed {
            return Err(Refusal::InsufficientFunds {
                account: change.account,
                available,
                needed,
            });
        }
        Ok(())
    }

    /// Applies a change that was checked or prepared, and not applied before.
    fn apply(&mut self, id: TransactionId, change: Change) -> Result<(), BankError> {
        let changed = self.balance.checked_add_signed(change.amount);
        let changed = changed.ok_or_else(|| BankError::Damaged {
            what: format!("{change:?} of {id} was prepared and cannot be applied: the account is {self:?}"),
        })?;
        self.balance = changed;
        self.unsynced_credits += change.credited();
        Ok(())
    }
}

impl Accounts {
    /// Loads each account when it is first used.
    pub(super) fn new(books: Books) -> Self {
        Self {
            books,
            accounts: HashMap::new(),
            promises: HashMap::new(),
            unsynced: Vec::new(),
            written: 0,
        }
    }

    /// Opens this many accounts, numbered from 0, each with this balance.
    pub(super) fn open(&mut self, accounts: u32, balance: u64) -> Result<(), BankError> {
        self.books.open_accounts(accounts, balance)?;
        let opened = Account {
            balance,
            ..Account::default()
        };
        self.accounts
            .extend((0..accounts).map(|account| (account, opened)));
        Ok(())
    }

    /// Holds the funds of a change if they are available. Idempotent.
    pub(super) fn promise(
        &mut self,
        transaction: TransactionId,
        change: Change,
    ) -> Result<Result<(), Refusal>, BankError> {
        self.release(transaction);
        let checked = match account(&mut self.accounts, &self.books, change.account)? {
            Some(account) => account
                .check(change)
                .map(|()| account.promised += change.debited()),
            None => Err(Refusal::unknown(change)),
        };
        if checked.is_ok() {
            self.promises.insert(transaction, change);
        }
        Ok(checked)
    }

    /// Restores the holds of a prepared change after a restart, unless it was applied. The balance is not
    /// checked again.
    pub(super) fn restore_promise(
        &mut self,
        transaction: TransactionId,
        change: Change,
    ) -> Result<(), BankError> {
        self.release(transaction);
        if !self.has(transaction)? {
            let account = account(&mut self.accounts, &self.books, change.account)?
                .ok_or_else(|| missing_account(change))?;
            account.promised += change.debited();
            self.promises.insert(transaction, change);
        }
        Ok(())
    }

    /// Releases a transaction's holds, if any.
    pub(super) fn release(&mut self, transaction: TransactionId) {
        if let Some(change) = self.promises.remove(&transaction)
            && let Some(account) = self.accounts.get_mut(&change.account)
        {
            account.promised -= change.debited();
        }
    }

    /// Applies a prepared change unless it was applied before, and releases its holds.
    pub(super) fn commit(&mut self, transaction: TransactionId, change: Change) -> Result<(), BankError> {
        let is_held = self.promises.remove(&transaction).is_some();
        // A change that still had holds is new, because applying a change releases its holds. That saves the
        // lookup.
        let is_new = is_held || !self.has(transaction)?;
        let account = account(&mut self.accounts, &self.books, change.account)?
            .ok_or_else(|| missing_account(change))?;
        if is_held {
            account.promised -= change.debited();
        }
        if is_new {
            account.apply(transaction, change)?;
        }
        self.unsynced.push(AppliedChange {
            id: transaction,
            change,
            is_new,
        });
        Ok(())
    }

    /// Takes the committed changes since the last call. They have been written to the books; the caller has
    /// to record them in the change journal.
    pub(super) fn take_unsynced(&mut self) -> Result<Vec<AppliedChange>, BankError> {
        self.write_unsynced()?;
        self.written = 0;
        Ok(std::mem::take(&mut self.unsynced))
    }

    /// Writes committed changes to the books, without sync. One batch is much cheaper than individual writes.
    pub(super) fn write_unsynced(&mut self) -> Result<(), BankError> {
        let unwritten = self.unsynced[self.written..]
            .iter()
            .filter(|applied| applied.is_new);
        let changes: Vec<_> = unwritten.map(|applied| (applied.id, applied.change)).collect();
        self.write(&changes)?;
        self.written = self.unsynced.len();
        Ok(())
    }

    fn write(&self, changes: &[(TransactionId, Change)]) -> Result<(), BankError> {
        let balance = |(_, change): &(_, Change)| {
            let account = self.accounts.get(&change.account);
            account.map(|account| (change.account, account.balance))
        };
        self.books.write(changes, changes.iter().filter_map(balance))
    }

    /// Whether the change with this id was applied.
    fn has(&mut self, id: TransactionId) -> Result<bool, BankError> {
        self.write_unsynced()?;
        self.books.has(id)
    }

    /// Applies a change without a prepare, if the balance allows it. Idempotent by id.
    pub(super) fn change(
        &mut self,
        id: TransactionId,
        change: Change,
    ) -> Result<Result<AppliedChange, Refusal>, BankError> {
        let applied = |is_new| Ok(Ok(AppliedChange { id, change, is_new }));
        // `has` first writes all earlier changes to the books. That is required, because the balance written
        // below includes them.
        if self.has(id)? {
            return applied(false);
        }
        let Some(account) = account(&mut self.accounts, &self.books, change.account)? else {
            return Ok(Err(Refusal::unknown(change)));
        };
        if let Err(refusal) = account.check(change) {
            return Ok(Err(refusal));
        }
        account.apply(id, change)?;
        self.write(&[(id, change)])?;
        applied(true)
    }

    /// Marks changes as durable.
    pub(super) fn settle(&mut self, applied: &[AppliedChange]) {
        for applied in applied.iter().filter(|applied| applied.is_new) {
            if let Some(account) = self.accounts.get_mut(&applied.change.account) {
                account.unsynced_credits -= applied.change.credited();
            }
        }
    }
}

/// None if the account does not exist.
fn account<'a>(
    accounts: &'a mut HashMap<u32, Account>,
    books: &Books,
    number: u32,
) -> Result<Option<&'a mut Account>, BankError> {
    Ok(match accounts.entry(number) {
        Entry::Occupied(known) => Some(known.into_mut()),
        Entry::Vacant(entry) => books.balance(number)?.map(|balance| {
            entry.insert(Account {
                balance,
                ..Account::default()
            })
        }),
    })
}

fn missing_account(change: Change) -> BankError {
    BankError::Damaged {
        what: format!("{change:?} was prepared, and the account does not exist"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use unanimo_core::Timestamp;
    use unanimo_table::{MemoryTable, Table as _};

    use super::*;

    fn transaction(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    fn change(amount: i64) -> Change {
        Change { account: 1, amount }
    }

    /// Account 1 has 100.
    fn accounts() -> Accounts {
        let books = Books::new(Arc::new(MemoryTable::new()));
        let mut accounts = Accounts::new(books);
        accounts.open(2, 100).unwrap();
        accounts
    }

    #[test]
    fn a_prepare_cannot_spend_unsynced_credits() {
        let mut accounts = accounts();
        assert_eq!(accounts.promise(transaction(1), change(-70)).unwrap(), Ok(()));
        assert!(accounts.promise(transaction(2), change(-70)).unwrap().is_err());
        // The credit of another 50 is not on disk yet.
        accounts.commit(transaction(3), change(50)).unwrap();
        let arrived = accounts.take_unsynced().unwrap();
        assert!(accounts.promise(transaction(2), change(-70)).unwrap().is_err());
        accounts.settle(&arrived);
        assert_eq!(accounts.promise(transaction(2), change(-70)).unwrap(), Ok(()));
        accounts.release(transaction(1));
        accounts.release(transaction(2));
        assert_eq!(accounts.promise(transaction(4), change(-150)).unwrap(), Ok(()));
    }

    #[test]
    fn prepare_and_commit_are_idempotent() {
        let mut accounts = accounts();
        for _ in 0..2 {
            assert_eq!(accounts.promise(transaction(1), change(-70)).unwrap(), Ok(()));
        }
        for is_new in [true, false] {
            accounts.commit(transaction(1), change(-70)).unwrap();
            let (id, change) = (transaction(1), change(-70));
            assert_eq!(
                accounts.take_unsynced().unwrap(),
                [AppliedChange { id, change, is_new }]
            );
        }
        // After a restart the balances are loaded from the books.
        let mut again = Accounts::new(accounts.books.clone());
        again.restore_promise(transaction(1), change(-70)).unwrap();
        for accounts in [&mut accounts, &mut again] {
            assert!(accounts.promise(transaction(2), change(-31)).unwrap().is_err());
            assert_eq!(accounts.promise(transaction(2), change(-30)).unwrap(), Ok(()));
        }
    }

    #[test]
    fn a_plain_change_is_idempotent_and_respects_holds() {
        let mut accounts = accounts();
        assert_eq!(accounts.promise(transaction(1), change(-70)).unwrap(), Ok(()));
        assert!(accounts.change(transaction(2), change(-31)).unwrap().is_err());
        for is_new in [true, false] {
            let applied = accounts.change(transaction(2), change(-30)).unwrap().unwrap();
            assert_eq!(applied.is_new, is_new);
        }
        assert!(accounts.change(transaction(3), change(-1)).unwrap().is_err());
        let unknown = Change {
            account: 2,
            amount: 1,
        };
        assert_eq!(
            accounts.change(transaction(3), unknown).unwrap(),
            Err(Refusal::unknown(unknown))
        );
    }

    #[test]
    fn a_durable_balance_includes_only_recorded_changes() {
        let table = MemoryTable::new();
        let mut accounts = Accounts::new(Books::new(Arc::new(table.clone())));
        accounts.open(2, 100).unwrap();
        accounts.commit(transaction(1), change(-70)).unwrap();
        // The balance that this change writes includes the change of transaction 1.
        accounts.change(transaction(2), change(-10)).unwrap().unwrap();
        table.checkpoint().unwrap();
        table.crash(1);
        let mut again = Accounts::new(accounts.books.clone());
        for (id, amount) in [(1, -70), (2, -10)] {
            again.commit(transaction(id), change(amount)).unwrap();
        }
        again.write_unsynced().unwrap();
        assert_eq!(again.books.balance(1).unwrap(), Some(20));
    }
}
