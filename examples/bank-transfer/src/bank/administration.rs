//! What a bank does outside transactions: it opens its folder and its accounts, and lists its books.

use std::path::Path;
use std::sync::Arc;

use unanimo_participant::TransactionId;
use unanimo_table::{Checkpointer, SledOptions, SledTable, Table};

use super::Bank;
use crate::{AccountId, BankError, BankName, Cents, Operation, Totals};

impl Bank {
    /// Opens the bank whose accounts are in this folder. A new folder has no accounts.
    pub fn open(name: BankName, folder: &Path) -> Result<Self, BankError> {
        let opened = SledTable::open(folder, SledOptions::new("bank accounts"))?;
        if let Some(set_aside) = opened.set_aside {
            return Err(BankError::SetAside { folder: set_aside });
        }
        let table: Arc<dyn Table> = Arc::new(opened.table);
        let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
        // The thread exits when the last handle to the checkpointer is dropped.
        drop(writer.spawn().map_err(BankError::Thread)?);
        Ok(Self::new(name, table, checkpointer))
    }

    /// The bank's name.
    pub fn name(&self) -> BankName {
        self.state().books.bank()
    }

    /// Opens accounts, all or none, and returns when they are on disk. Reopening an account with its current
    /// balance has no effect.
    pub async fn load(&self, accounts: &[(AccountId, Cents)]) -> Result<(), BankError> {
        self.state().books.open_accounts(accounts)?;
        Ok(self.checkpointer.wait_durable().await?)
    }

    /// Consistent sums over all accounts.
    pub fn totals(&self) -> Result<Totals, BankError> {
        self.state().books.totals()
    }

    /// A page of the accounts that follow `after`, sorted by name.
    pub fn accounts(
        &self,
        after: Option<AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Cents)>, BankError> {
        self.state().books.accounts(after, limit)
    }

    /// A page of the ledger after this transaction, sorted by id.
    pub fn ledger(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, Operation)>, BankError> {
        self.state().books.ledger(after, limit)
    }
}
