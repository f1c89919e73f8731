//! A bank's books: its accounts, its ledger, and the sums of audits, in a key-value table.
//!
//! Nothing here is particular to Unanimo. Any store will do that writes a batch atomically.
//!
//! Balances are read from the table once, and then kept in memory. Changes collect in one batch, which goes
//! to the table before a sync or a listing, because one large batch costs much less than many small ones.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_table::{Batch, Entry, Table, TableError};

use crate::{AccountId, BankName, Cents, Operation};

/// The maximum number of entries in a page, and of accounts that one call may open. It keeps a message below
/// a megabyte.
pub const MAX_PAGE: usize = 10_000;

/// The number of keys at which a batch is written without waiting for a sync. It is far below the table's
/// limit.
const MAX_BATCH_KEYS: usize = 10_000;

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
    /// The write-ahead log of a [`Durability`](crate::durability::Durability) failed. The last change may or
    /// may not be on disk.
    #[error(transparent)]
    Log(Box<dyn std::error::Error + Send + Sync>),
    /// A sync ended without a result, because the thread that writes to the disk has panicked.
    #[error("the thread that writes the accounts has stopped")]
    WriterLost,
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
pub struct Books {
    bank: BankName,
    table: Arc<dyn Table>,
    /// The current balances of the accounts that have been used.
    balances: HashMap<AccountId, Cents>,
    /// The changes that are not in the table yet.
    batch: Batch,
}

impl Books {
    /// The books of this bank. From here on nothing else may change the table.
    pub fn new(bank: BankName, table: Arc<dyn Table>) -> Self {
        Self {
            bank,
            table,
            balances: HashMap::new(),
            batch: Batch::new(),
        }
    }

    pub(crate) fn bank(&self) -> BankName {
        self.bank
    }

    /// Opens accounts of this bank, all or none.
    pub(crate) fn open_accounts(&mut self, accounts: &[(AccountId, Cents)]) -> Result<(), BankError> {
        let refused = |what: String| Err(BankError::Refused { what });
        if accounts.len() > MAX_PAGE {
            return refused(format!(
                "{} accounts are too many for one call, use at most {MAX_PAGE}",
                accounts.len()
            ));
        }
        let mut new = BTreeMap::new();
        for &(account, balance) in accounts {
            if account.bank() != self.bank {
                return refused(format!(
                    "account {account} belongs to {}, not {}",
                    account.bank(),
                    self.bank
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
        for (account, balance) in new {
            self.set_balance(account, balance);
        }
        self.write_batch()
    }

    /// Adds the new balances and the ledger entry to the batch. The operation must be prepared and not yet
    /// applied.
    pub fn apply(&mut self, transaction: TransactionId, operation: Operation) -> Result<(), BankError> {
        let mut new_balance = |account, change: fn(Cents, Cents) -> Option<Cents>| {
            let balance = self.balance(account)?;
            match balance.and_then(|balance| change(balance, operation.amount())) {
                Some(balance) => Ok((account, balance)),
                None => Err(BankError::Mismatch {
                    what: format!(
                        "transaction {transaction} prepared {operation:?}, which cannot be applied"
                    ),
                }),
            }
        };
        let debited = operation
            .debited()
            .map(|account| new_balance(account, Cents::checked_sub));
        let credited = operation
            .credited()
            .map(|account| new_balance(account, Cents::checked_add));
        // Both balances are computed before either changes, so an error changes nothing.
        for (account, balance) in [debited.transpose()?, credited.transpose()?]
            .into_iter()
            .flatten()
        {
            self.set_balance(account, balance);
        }
        self.batch.put(ledger_key(transaction), operation.encode());
        if self.batch.len() >= MAX_BATCH_KEYS {
            self.write_batch()?;
        }
        Ok(())
    }

    fn set_balance(&mut self, account: AccountId, balance: Cents) {
        self.balances.insert(account, balance);
        self.batch.put(account_key(account), balance_value(balance));
    }

    /// Writes the collected changes to the table, atomically. They are on disk after its next checkpoint.
    pub fn write_batch(&mut self) -> Result<(), BankError> {
        if !self.batch.is_empty() {
            self.table.apply(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }

    /// Records the sum that an audit has read.
    pub(crate) fn write_audit(&mut self, transaction: TransactionId, total: u64) -> Result<(), BankError> {
        self.batch.put(audit_key(transaction), total.to_be_bytes());
        self.write_batch()
    }

    /// Sums over all accounts.
    pub fn totals(&mut self) -> Result<Totals, BankError> {
        let (accounts, balance) = self.balances()?;
        Ok(Totals {
            accounts,
            balance,
            ledger_entries: self.ledger_entries()?,
        })
    }

    /// The number of accounts and the sum of their balances.
    pub(crate) fn balances(&mut self) -> Result<(u64, u128), BankError> {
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
    fn ledger_entries(&mut self) -> Result<u64, BankError> {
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
        &mut self,
        after: Option<AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Cents)>, BankError> {
        let from = after.map_or_else(|| ACCOUNTS.to_vec(), |account| successor(account_key(account)));
        let entries = self.scan(ACCOUNTS, &from, limit)?;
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
        &mut self,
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
        &mut self,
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
        &mut self,
        prefix: &[u8],
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, Vec<u8>)>, BankError> {
        let from = after.map_or_else(
            || prefix.to_vec(),
            |after| successor(transaction_key(prefix, after)),
        );
        let entries = self.scan(prefix, &from, limit)?;
        let entry = |(key, value): (Vec<u8>, Vec<u8>)| {
            let bits = <[u8; 16]>::try_from(&key[prefix.len()..]).map(u128::from_be_bytes);
            let transaction = bits.ok().and_then(|bits| TransactionId::from_u128(bits).ok());
            let transaction =
                transaction.ok_or_else(|| damaged("the key of an entry has no valid transaction id"))?;
            Ok((transaction, value))
        };
        entries.into_iter().map(entry).collect()
    }

    /// A page of the table's entries with this prefix.
    fn scan(&mut self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, BankError> {
        self.write_batch()?;
        Ok(self
            .table
            .scan(from, Some(&end_of(prefix)), limit.min(MAX_PAGE))?)
    }

    /// Whether the transaction is in the ledger.
    pub fn has_applied(&self, transaction: TransactionId) -> Result<bool, BankError> {
        let key = ledger_key(transaction);
        Ok(self.batch.change(&key).is_some() || self.table.get(&key)?.is_some())
    }

    /// Whether the audit's sum is recorded.
    pub(crate) fn has_audit(&self, transaction: TransactionId) -> Result<bool, BankError> {
        Ok(self.table.get(&audit_key(transaction))?.is_some())
    }

    /// The balance of an account; None if it is not open, or belongs to the other bank.
    pub(crate) fn balance(&mut self, account: AccountId) -> Result<Option<Cents>, BankError> {
        if account.bank() != self.bank {
            return Ok(None);
        }
        if let Some(&balance) = self.balances.get(&account) {
            return Ok(Some(balance));
        }
        let Some(value) = self.table.get(&account_key(account))? else {
            return Ok(None);
        };
        let balance = read_balance(account, &value)?;
        self.balances.insert(account, balance);
        Ok(Some(balance))
    }
}

const ACCOUNTS: &[u8] = b"a/";
const LEDGER: &[u8] = b"t/";
const AUDITS: &[u8] = b"u/";

fn account_key(account: AccountId) -> Vec<u8> {
    [ACCOUNTS, account.name().as_bytes()].concat()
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
