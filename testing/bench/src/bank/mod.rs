//! The benchmark's bank, which applies the same changes with and without a transaction.
//!
//! It is an instrument, and does as little as a durable bank can, so that the figures show the cost of
//! Unanimo. The bank of `examples/bank-transfer` would add its own: it reads its table several times for each
//! branch, starts a checkpoint after each commit, and on a database takes further locks for its audits.
//!
//! Plain and transactional changes share the books, the entry format and the journal, so the difference
//! between them is the cost of the transaction. A plain change is acknowledged after its forced write. A
//! transactional change is already durable in the participant's journal once it is prepared, so its record in
//! the bank's journal can linger and share a forced write with others.
//!
//! A bank that keeps its accounts in a database makes the same changes with SQL.

mod accounts;
mod books;
mod change;
mod change_journal;
mod on_mariadb;
mod on_postgres;
mod plain_sql;
mod resource_manager;
mod service;
mod serving;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thiserror::Error;
use tokio::sync::oneshot;
use unanimo_core::TransactionId;
use unanimo_journal::{AppendError, Disk, JournalFailure, OpenError, Writer};
use unanimo_participant::ResourceError;
use unanimo_table::{Checkpointer, Table, TableError};

pub(crate) use change::Change;
pub(crate) use on_mariadb::MariaDbBank;
pub(crate) use on_postgres::PostgresBank;
pub use serving::{BankConfig, ServingError, serve};

use accounts::{Accounts, AppliedChange, Refusal};
use books::{Books, Totals};
use change_journal::ChangeJournal;

/// One bank. Clones share their state.
#[derive(Clone)]
pub(crate) struct Bank {
    books: Books,
    checkpointer: Checkpointer,
    journal: ChangeJournal,
    accounts: Arc<Mutex<Accounts>>,
}

/// A fatal error of a bank.
#[derive(Debug, Error)]
enum BankError {
    /// The table failed. The last change may or may not be on disk.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The journal failed. The last change may or may not be on disk.
    #[error(transparent)]
    Journal(#[from] AppendError),
    #[error("the journal writer has stopped")]
    WriterLost,
    /// The table or the journal contains malformed data, or a prepared change cannot be applied.
    #[error("the accounts are damaged: {what}")]
    Damaged { what: String },
}

impl From<BankError> for ResourceError {
    /// Every `BankError` is fatal: a retry would not succeed.
    fn from(error: BankError) -> Self {
        Self::failed(error)
    }
}

impl Bank {
    /// Opens the bank over this table and this disk, with the table's checkpointer. No change becomes durable
    /// until the caller runs the returned writer.
    fn open(
        disk: Arc<dyn Disk>,
        table: Arc<dyn Table>,
        checkpointer: Checkpointer,
    ) -> Result<(Self, Writer), OpenError> {
        let books = Books::new(table);
        let (journal, writer) = ChangeJournal::open(disk, &books, checkpointer.clone())?;
        let bank = Self {
            accounts: Arc::new(Mutex::new(Accounts::new(books.clone()))),
            books,
            checkpointer,
            journal,
        };
        Ok((bank, writer))
    }

    /// Opens accounts with this balance, and returns when they are on disk.
    async fn open_accounts(&self, accounts: u32, balance: u64) -> Result<(), BankError> {
        self.accounts().open(accounts, balance)?;
        Ok(self.checkpointer.wait_durable().await?)
    }

    /// A consistent sum over all accounts.
    fn totals(&self) -> Result<Totals, BankError> {
        let mut accounts = self.accounts();
        accounts.write_unsynced()?;
        self.books.totals()
    }

    /// Applies a change without a transaction, idempotent by id, and returns when it is on disk.
    async fn change_plainly(
        &self,
        id: TransactionId,
        change: Change,
    ) -> Result<Result<(), Refusal>, BankError> {
        let applied = match self.accounts().change(id, change)? {
            Ok(applied) => applied,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.until_durable(vec![applied]).await?;
        Ok(Ok(()))
    }

    /// Returns when all committed changes are on disk.
    async fn sync(&self) -> Result<(), BankError> {
        let applied = self.accounts().take_unsynced()?;
        match applied.is_empty() {
            true => Ok(()),
            false => self.until_durable(applied).await,
        }
    }

    /// Waits until applied changes are on disk, and makes their credits available.
    async fn until_durable(&self, applied: Vec<AppliedChange>) -> Result<(), BankError> {
        let (sender, durable) = oneshot::channel();
        let accounts = Arc::clone(&self.accounts);
        let changes: Vec<_> = applied
            .iter()
            .map(|applied| (applied.id, applied.change))
            .collect();
        // The callback marks the changes as durable, because this future may be dropped before the write
        // completes.
        let callback = move |result: Result<(), JournalFailure>| {
            if result.is_ok() {
                accounts
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .settle(&applied);
            }
            let _ = sender.send(result);
        };
        self.journal.record(&changes, callback)?;
        match durable.await {
            Ok(result) => Ok(result.map_err(AppendError::Failed)?),
            // The channel closes without a result only if the writer panicked.
            Err(_) => Err(BankError::WriterLost),
        }
    }

    fn accounts(&self) -> MutexGuard<'_, Accounts> {
        self.accounts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
