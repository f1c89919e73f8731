//! A bank's persistent state.

use std::sync::Arc;

use unanimo_core::TransactionId;
use unanimo_table::{Batch, Table};

use super::{BankError, Change};

/// Entries per read.
const PAGE: usize = 10_000;
const ACCOUNTS: u8 = b'a';
const CHANGES: u8 = b'c';

/// Sums over all accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The sum of all balances.
    pub(super) balance: u64,
    /// Number of applied changes, plain and transactional.
    pub(super) changes: u64,
}

/// A bank's persistent accounts and changes. Clones share their state.
///
/// The key `a<account>` maps to the account's balance, and `c<id>` to the change made by the transaction or
/// plain call with that id. Both are written in one batch, so changes are idempotent, and a crash leaves both
/// or neither.
#[derive(Clone)]
pub(super) struct Books {
    table: Arc<dyn Table>,
}

impl Books {
    pub(super) fn new(table: Arc<dyn Table>) -> Self {
        Self { table }
    }

    /// Opens this many accounts, numbered from 0, each with this balance.
    pub(super) fn open_accounts(&self, accounts: u32, balance: u64) -> Result<(), BankError> {
        let mut batch = Batch::new();
        for account in 0..accounts {
            batch.put(account_key(account), balance.to_be_bytes());
        }
        Ok(self.table.apply(batch)?)
    }

    /// The balance of an account; None if it is not open.
    pub(super) fn balance(&self, account: u32) -> Result<Option<u64>, BankError> {
        let value = self.table.get(&account_key(account))?;
        value.as_deref().map(read_balance).transpose()
    }

    /// Whether the change with this id has been applied to the balances.
    pub(super) fn has(&self, id: TransactionId) -> Result<bool, BankError> {
        Ok(self.table.get(&change_key(id))?.is_some())
    }

    /// Writes changes and the resulting balances in one batch.
    pub(super) fn write(
        &self,
        changes: &[(TransactionId, Change)],
        balances: impl Iterator<Item = (u32, u64)>,
    ) -> Result<(), BankError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::new();
        for (account, balance) in balances {
            batch.put(account_key(account), balance.to_be_bytes());
        }
        for (id, change) in changes {
            batch.put(change_key(*id), change.encode());
        }
        Ok(self.table.apply(batch)?)
    }

    /// Applies a recorded change, unless it was applied before.
    pub(super) fn apply_change(&self, id: TransactionId, change: Change) -> Result<(), BankError> {
        if self.has(id)? {
            return Ok(());
        }
        let balance = self.balance(change.account)?;
        let changed = balance.and_then(|balance| balance.checked_add_signed(change.amount));
        let changed = changed.ok_or_else(|| BankError::Damaged {
            what: format!(
                "{change:?} of {id} was recorded and cannot be applied: the balance is {balance:?}"
            ),
        })?;
        self.write(&[(id, change)], [(change.account, changed)].into_iter())
    }

    /// Sums over all accounts. The caller must block concurrent writes.
    pub(super) fn totals(&self) -> Result<Totals, BankError> {
        let mut totals = Totals::default();
        self.scan_prefix(ACCOUNTS, |value| {
            totals.balance += read_balance(value)?;
            Ok(())
        })?;
        self.scan_prefix(CHANGES, |_| {
            totals.changes += 1;
            Ok(())
        })?;
        Ok(totals)
    }

    fn scan_prefix(
        &self,
        prefix: u8,
        mut visit: impl FnMut(&[u8]) -> Result<(), BankError>,
    ) -> Result<(), BankError> {
        let mut from = vec![prefix];
        loop {
            let page = self.table.scan(&from, Some(&[prefix + 1]), PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            // The smallest key above the last one.
            from = [last.as_slice(), &[0]].concat();
            for (_, value) in &page {
                visit(value)?;
            }
        }
    }
}

fn account_key(account: u32) -> [u8; 5] {
    key(ACCOUNTS, account.to_be_bytes())
}

fn change_key(id: TransactionId) -> [u8; 17] {
    key(CHANGES, id.as_u128().to_be_bytes())
}

/// The byte `kind` followed by `number`. `K` must equal `N + 1`.
fn key<const N: usize, const K: usize>(kind: u8, number: [u8; N]) -> [u8; K] {
    let mut key = [kind; K];
    key[1..].copy_from_slice(&number);
    key
}

fn read_balance(value: &[u8]) -> Result<u64, BankError> {
    value
        .try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| BankError::Damaged {
            what: format!("invalid stored balance {value:02x?}"),
        })
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;
    use unanimo_table::MemoryTable;

    use super::*;

    #[test]
    fn a_change_and_its_entry_are_written_together() {
        let books = Books::new(Arc::new(MemoryTable::new()));
        books.open_accounts(3, 100).unwrap();
        let id = TransactionId::new(Timestamp::from_unix_ms(1), 7);
        assert!(!books.has(id).unwrap());
        let change = Change {
            account: 2,
            amount: -30,
        };
        books.write(&[(id, change)], [(2, 70)].into_iter()).unwrap();
        assert!(books.has(id).unwrap());
        assert_eq!(books.balance(2).unwrap(), Some(70));
        assert_eq!(books.balance(3).unwrap(), None);
        let totals = Totals {
            balance: 270,
            changes: 1,
        };
        assert_eq!(books.totals().unwrap(), totals);
    }
}
