//! A bank: the part that a service team writes.
//!
//! The participant library talks to the coordinators, keeps a journal of promises, and recovers after a
//! crash. It leaves four things to the service, through the trait [`ResourceManager`]:
//!
//! - `prepare` checks an operation and votes. A Yes is a promise: whatever happens next, the bank can apply
//!   the operation. So the bank puts a [hold](crate::holds) on the money. It writes nothing to disk, because
//!   the library stores the *redo* that comes with the Yes.
//! - `commit` applies the redo. After a crash it may be called again for the same transaction. So the bank
//!   writes the balances and a ledger entry in one batch, and a repeated commit finds the entry and changes
//!   nothing.
//! - `abort` releases the hold.
//! - `restore` takes the hold again after a restart. The library calls it for each open promise before it
//!   lets new transactions in.
//!
//! This bank also implements `sync`, because its `commit` returns before the change is on disk. Until then a
//! credit is *unsettled*, and cannot be spent: [holds](crate::holds) says why.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use unanimo_participant::{Durable, Preparation, ResourceError, ResourceManager, TransactionId};
use unanimo_table::{Checkpointer, SledOptions, SledTable, Table};

use crate::books::Books;
use crate::holds::{Holds, Refusal};
use crate::{AccountId, BankError, BankName, Cents, Operation, Totals};

/// One bank. Clones share their state.
#[derive(Clone)]
pub struct Bank {
    name: BankName,
    state: Arc<Mutex<State>>,
    checkpointer: Checkpointer,
}

/// One lock covers all of this, so that a vote sees balances and holds that belong together.
pub(crate) struct State {
    /// The balances and the ledger. A change is visible at once, and on disk after the next checkpoint.
    pub(crate) books: Books,
    /// What the bank has promised. It is in memory only; `restore` rebuilds it.
    pub(crate) holds: Holds,
}

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let operation = match Operation::decode(&operation) {
            Ok(operation) => operation,
            Err(malformed) => return Ok(refused(malformed)),
        };
        if self.promise(transaction, operation)?.is_err() {
            // The missing money may be a recent credit, so the bank tries again once that is on disk.
            self.settle(operation).await?;
            if let Err(refusal) = self.promise(transaction, operation)? {
                return Ok(refused(refusal));
            }
        }
        let redo = operation.encode();
        Ok(Preparation::Yes { redo })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.apply(transaction, read_redo(transaction, &redo)?)?;
        // The application need not wait for the disk. The library keeps the redo until a later `sync` has
        // returned, and repeats the commit if the bank crashes before that.
        Ok(Durable::AfterSync)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        Ok(self.checkpointer.wait_durable().await.map_err(BankError::from)?)
    }

    async fn abort(&self, transaction: TransactionId, _redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.state().holds.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let operation = read_redo(transaction, &redo)?;
        let mut state = self.state();
        // If the commit reached the disk before the crash, there is nothing to hold.
        if !state.books.has_applied(transaction)? {
            state.holds.hold(transaction, operation);
        }
        Ok(())
    }
}

impl Bank {
    /// Checks an operation, and takes its holds if it can be applied.
    fn promise(
        &self,
        transaction: TransactionId,
        operation: Operation,
    ) -> Result<Result<(), Refusal>, BankError> {
        let State { books, holds, .. } = &mut *self.state();
        if books.has_applied(transaction)? {
            return Err(BankError::PrepareAfterCommit { transaction });
        }
        holds.promise(transaction, operation, |account| books.balance(account))
    }

    /// Writes the balances and the ledger entry, unless an earlier commit of this transaction has done so.
    fn apply(&self, transaction: TransactionId, operation: Operation) -> Result<(), BankError> {
        let mut state = self.state();
        if state.books.has_applied(transaction)? {
            return Ok(());
        }
        state.books.apply(transaction, operation)?;
        state.holds.apply(transaction, operation);
        drop(state);
        let bank = self.clone();
        self.checkpointer.durable_soon(move |result| {
            // `sync` reports a failure.
            if result.is_ok() {
                bank.state().holds.settle(operation);
            }
        });
        Ok(())
    }

    /// Returns when the changes that were applied to the operation's accounts are on disk.
    pub(crate) async fn settle(&self, operation: Operation) -> Result<(), BankError> {
        if !self.state().holds.are_settled(operation) {
            self.checkpointer.wait_durable().await?;
        }
        Ok(())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_redo(transaction: TransactionId, redo: &[u8]) -> Result<Operation, BankError> {
    Operation::decode(redo).map_err(|error| BankError::Mismatch {
        what: format!("cannot decode the redo of {transaction}: {error}"),
    })
}

pub(crate) fn refused(reason: impl ToString) -> Preparation {
    let reason = reason.to_string();
    Preparation::No { reason }
}

/// Opening and listing the accounts.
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

    /// Opens the bank over this table, with the table's checkpointer.
    pub fn new(name: BankName, table: Arc<dyn Table>, checkpointer: Checkpointer) -> Self {
        let (books, holds) = (Books::new(table), Holds::default());
        Self {
            name,
            state: Arc::new(Mutex::new(State { books, holds })),
            checkpointer,
        }
    }

    /// The bank's name.
    pub fn name(&self) -> BankName {
        self.name
    }

    /// Opens accounts, all or none, and returns when they are on disk. Reopening an account with its current
    /// balance has no effect.
    pub async fn load(&self, accounts: &[(AccountId, Cents)]) -> Result<(), BankError> {
        self.state().books.open_accounts(self.name, accounts)?;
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
