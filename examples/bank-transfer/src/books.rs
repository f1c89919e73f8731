//! A bank's books: its accounts, its ledger, and the sums of audits, in a key-value table.
//!
//! Nothing here is particular to Unanimo. Any store will do that writes a batch atomically.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_table::{Batch, Table, TableError};

use crate::{AccountId, BankName, Cents, Operation};

/// The maximum number of entries in a page, and of accounts that one call may open. It keeps a message below
/// a megabyte.
pub const MAX_PAGE: usize = 10_000;

/// A fatal error, or an invalid call.
#[derive(Debug, Error)]
pub enum BankError {
    /// The table failed. The last change may or may not be on disk.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The table's files are damaged, and the accounts cannot be rebuilt.
    #[error(
        "the accounts were damaged; the damaged files were moved to {}. The cluster refuses older copies of the data folder; \
         docs/operations/runbook.md, \"Lost or old participant data\", has the procedure",
        folder.display()
    )]
    SetAside {
        /// The folder with the damaged files.
        folder: PathBuf,
    },
    /// The thread that writes checkpoints cannot be started.
    #[error("cannot start the thread that writes checkpoints: {0}")]
    Thread(#[source] std::io::Error),
    /// The table contains a malformed key or value.
    #[error("the accounts are damaged: {what}")]
    Damaged {
        /// Describes the malformed entry.
        what: String,
    },
    /// An operation was already applied or cannot be applied: the accounts do not match the participant's
    /// journal.
    #[error(
        "the accounts and the participant's journal do not match: {what}; restore both from the same copy"
    )]
    Mismatch {
        /// Describes the mismatch.
        what: String,
    },
    /// A transaction that is in the books is prepared again, which violates the protocol.
    #[error(
        "the accounts and the participant's journal do not match: transaction {transaction} receives a Prepare \
         after its commit; restore both from the same copy"
    )]
    PrepareAfterCommit {
        /// The transaction that has committed.
        transaction: TransactionId,
    },
    /// The call is invalid; nothing was changed.
    #[error("{what}")]
    Refused {
        /// The reason for the refusal.
        what: String,
    },
}

impl From<BankError> for ResourceError {
    /// Every bank error is fatal: a retry would not succeed.
    fn from(error: BankError) -> Self {
        Self::failed(error)
    }
}

/// Sums over all accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of open accounts.
    pub accounts: u64,
    /// The sum of their balances in cents.
    pub balance: u128,
    /// Number of transactions in the ledger.
    pub ledger_entries: u64,
}

/// A bank's persistent state.
///
/// The table holds `a/<account>` with its balance, `t/<transaction>` with the applied operation (the ledger),
/// and `u/<transaction>` with the sum that an audit has read.
pub(crate) struct Books {
    table: Arc<dyn Table>,
}

impl Books {
    pub(crate) fn new(table: Arc<dyn Table>) -> Self {
        Self { table }
    }

    /// Opens accounts of this bank, all or none.
    pub(crate) fn open_accounts(
        &self,
        bank: BankName,
        accounts: &[(AccountId, Cents)],
    ) -> Result<(), BankError> {
        let refused = |what: String| Err(BankError::Refused { what });
        if accounts.len() > MAX_PAGE {
            return refused(format!(
                "{} accounts are too many for one call, use at most {MAX_PAGE}",
                accounts.len()
            ));
        }
        let mut new = BTreeMap::new();
        for &(account, balance) in accounts {
            if account.bank() != bank {
                return refused(format!(
                    "account {account} belongs to {}, not {}",
                    account.bank(),
                    bank
                ));
            }
            match self.balance(account)? {
                Some(open) if open != balance => {
                    return refused(format!("account {account} is already open with balance {open}"));
                }
                Some(_) => {}
                None => {
                    if new.insert(account, balance).is_some_and(|other| other != balance) {
                        return refused(format!("account {account} is listed with different balances"));
                    }
                }
            }
        }
        let mut batch = Batch::new();
        for (account, balance) in new {
            batch.put(account_key(account), balance_value(balance));
        }
        Ok(self.table.apply(batch)?)
    }

    /// Writes the new balances and the ledger entry in one batch. The operation must be prepared and not yet
    /// applied.
    pub(crate) fn apply(&self, transaction: TransactionId, operation: Operation) -> Result<(), BankError> {
        let mut batch = Batch::new();
        let mut change = |account, change: &dyn Fn(Cents) -> Option<Cents>| {
            let changed = self.balance(account)?.and_then(change);
            let changed = changed.ok_or_else(|| BankError::Mismatch {
                what: format!("transaction {transaction} prepared {operation:?}, which cannot be applied"),
            })?;
            batch.put(account_key(account), balance_value(changed));
            Ok::<(), BankError>(())
        };
        let amount = operation.amount();
        if let Some(account) = operation.debited() {
            change(account, &|balance| balance.checked_sub(amount))?;
        }
        if let Some(account) = operation.credited() {
            change(account, &|balance| balance.checked_add(amount))?;
        }
        batch.put(ledger_key(transaction), operation.encode());
        Ok(self.table.apply(batch)?)
    }

    /// Records the sum that an audit has read.
    pub(crate) fn write_audit(&self, transaction: TransactionId, total: u64) -> Result<(), BankError> {
        let mut batch = Batch::new();
        batch.put(audit_key(transaction), total.to_be_bytes());
        Ok(self.table.apply(batch)?)
    }

    /// Sums over all accounts.
    pub(crate) fn totals(&self) -> Result<Totals, BankError> {
        let (accounts, balance) = self.balances()?;
        Ok(Totals {
            accounts,
            balance,
            ledger_entries: self.ledger_entries()?,
        })
    }

    /// The number of accounts and the sum of their balances.
    pub(crate) fn balances(&self) -> Result<(u64, u128), BankError> {
        let (mut accounts, mut sum) = (0, 0);
        let mut after = None;
        loop {
            let page = self.accounts(after, MAX_PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok((accounts, sum));
            };
            after = Some(*last);
            accounts += page.len() as u64;
            sum += page
                .iter()
                .map(|(_, balance)| u128::from(balance.get()))
                .sum::<u128>();
        }
    }

    /// The number of transactions in the ledger.
    fn ledger_entries(&self) -> Result<u64, BankError> {
        let mut entries = 0;
        let mut after = None;
        loop {
            let page = self.ledger(after, MAX_PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(entries);
            };
            after = Some(*last);
            entries += page.len() as u64;
        }
    }

    /// A page of the accounts that follow `after`, sorted by name.
    pub(crate) fn accounts(
        &self,
        after: Option<AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Cents)>, BankError> {
        let from = after.map_or_else(|| ACCOUNTS.to_vec(), |account| successor(account_key(account)));
        let entries = self
            .table
            .scan(&from, Some(&end_of(ACCOUNTS)), limit.min(MAX_PAGE))?;
        let account = |(key, value): (Vec<u8>, Vec<u8>)| {
            let name = String::from_utf8_lossy(&key[ACCOUNTS.len()..]).into_owned();
            let account = name
                .parse()
                .map_err(|_| damaged(format!("{name:?} is not an account")))?;
            Ok((account, read_balance(account, &value)?))
        };
        entries.into_iter().map(account).collect()
    }

    /// A page of the ledger after this transaction, sorted by id.
    pub(crate) fn ledger(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, Operation)>, BankError> {
        let entries = self.scan_by_transaction(LEDGER, after, limit)?;
        let entry = |(transaction, value): (TransactionId, Vec<u8>)| {
            Ok((transaction, read_entry(transaction, &value)?))
        };
        entries.into_iter().map(entry).collect()
    }

    /// A page of the audits that follow `after`, sorted by id.
    pub(crate) fn audits(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, u64)>, BankError> {
        let entries = self.scan_by_transaction(AUDITS, after, limit)?;
        let entry = |(transaction, value): (TransactionId, Vec<u8>)| {
            let total = <[u8; 8]>::try_from(value.as_slice()).map(u64::from_be_bytes);
            let total = total.map_err(|_| {
                damaged(format!(
                    "invalid stored total of audit {transaction}: {value:02x?}"
                ))
            })?;
            Ok((transaction, total))
        };
        entries.into_iter().map(entry).collect()
    }

    /// A page of entries with this prefix, by transaction.
    fn scan_by_transaction(
        &self,
        prefix: &[u8],
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, Vec<u8>)>, BankError> {
        let from = after.map_or_else(
            || prefix.to_vec(),
            |after| successor(transaction_key(prefix, after)),
        );
        let entries = self
            .table
            .scan(&from, Some(&end_of(prefix)), limit.min(MAX_PAGE))?;
        let entry = |(key, value): (Vec<u8>, Vec<u8>)| {
            let bits = <[u8; 16]>::try_from(&key[prefix.len()..]).map(u128::from_be_bytes);
            let transaction = bits.ok().and_then(|bits| TransactionId::from_u128(bits).ok());
            let transaction =
                transaction.ok_or_else(|| damaged("the key of an entry has no valid transaction id"))?;
            Ok((transaction, value))
        };
        entries.into_iter().map(entry).collect()
    }

    pub(crate) fn has_applied(&self, transaction: TransactionId) -> Result<bool, BankError> {
        Ok(self.table.get(&ledger_key(transaction))?.is_some())
    }

    /// Whether the audit's sum is recorded.
    pub(crate) fn has_audit(&self, transaction: TransactionId) -> Result<bool, BankError> {
        Ok(self.table.get(&audit_key(transaction))?.is_some())
    }

    /// The balance of an account; None if it is not open.
    pub(crate) fn balance(&self, account: AccountId) -> Result<Option<Cents>, BankError> {
        let value = self.table.get(&account_key(account))?;
        value.map(|value| read_balance(account, &value)).transpose()
    }
}

const ACCOUNTS: &[u8] = b"a/";
const LEDGER: &[u8] = b"t/";
const AUDITS: &[u8] = b"u/";

fn account_key(account: AccountId) -> Vec<u8> {
    [ACCOUNTS, account.to_string().as_bytes()].concat()
}

fn ledger_key(transaction: TransactionId) -> Vec<u8> {
    transaction_key(LEDGER, transaction)
}

fn audit_key(transaction: TransactionId) -> Vec<u8> {
    transaction_key(AUDITS, transaction)
}

fn transaction_key(prefix: &[u8], transaction: TransactionId) -> Vec<u8> {
    [prefix, &transaction.as_u128().to_be_bytes()].concat()
}

/// The first key after this one.
fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

/// The first key after all keys with this prefix. The prefix must end in a slash.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    [&prefix[..prefix.len() - 1], b"0"].concat()
}

fn balance_value(balance: Cents) -> [u8; 8] {
    balance.get().to_be_bytes()
}

fn read_balance(account: AccountId, value: &[u8]) -> Result<Cents, BankError> {
    let cents = <[u8; 8]>::try_from(value).map(u64::from_be_bytes);
    let balance = cents.ok().and_then(Cents::new);
    balance.ok_or_else(|| damaged(format!("invalid stored balance of {account}: {value:02x?}")))
}

fn read_entry(transaction: TransactionId, value: &[u8]) -> Result<Operation, BankError> {
    Operation::decode(value).map_err(|error| {
        damaged(format!(
            "cannot decode the ledger entry of {transaction}: {error}"
        ))
    })
}

fn damaged(what: impl Into<String>) -> BankError {
    BankError::Damaged { what: what.into() }
}
