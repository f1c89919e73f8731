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

mod administration;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use unanimo_participant::{Durable, Preparation, Reason, ResourceError, ResourceManager, TransactionId};
use unanimo_table::{Checkpointer, Table};

use crate::durability::Durability;
use crate::holds::{Holds, Refusal};
use crate::{BankError, BankName, Books, Operation};

/// One bank. Clones share their state.
#[derive(Clone)]
pub struct Bank {
    state: Arc<Mutex<State>>,
    checkpointer: Checkpointer,
    durability: Arc<dyn Durability>,
}

/// One lock covers all of this, so that a vote sees balances and holds that belong together.
pub(crate) struct State {
    /// The balances and the ledger. A change is visible at once, and on disk after the next `sync`.
    pub(crate) books: Books,
    /// What the bank has promised. It is in memory only; `restore` rebuilds it.
    pub(crate) holds: Holds,
    /// The ledger entries since the last `sync`.
    unsynced: Vec<(TransactionId, Operation)>,
}

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let operation = match Operation::decode(&operation) {
            Ok(operation) => operation,
            Err(malformed) => return Ok(Preparation::NoWith(Reason::not_understood(malformed.to_string()))),
        };
        if self.promise(transaction, operation)?.is_err() {
            // The missing money may be a recent credit, so the bank tries again once that is on disk.
            self.wait_until_settled(operation).await?;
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
        Ok(self.sync_books().await?)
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

    /// Optional: a hold is granted or refused at once, so this bank takes no part in a deadlock.
    fn waits_for_locks(&self) -> bool {
        false
    }
}

impl Bank {
    /// Opens the bank over this table, with the table's checkpointer.
    pub fn new(name: BankName, table: Arc<dyn Table>, checkpointer: Checkpointer) -> Self {
        let durability = Arc::new(checkpointer.clone());
        Self::with_durability(Books::new(name, table), checkpointer, durability)
    }

    /// Opens a bank whose commits reach the disk in another way than through the table's checkpointer.
    pub fn with_durability(
        books: Books,
        checkpointer: Checkpointer,
        durability: Arc<dyn Durability>,
    ) -> Self {
        let state = State {
            books,
            holds: Holds::default(),
            unsynced: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            checkpointer,
            durability,
        }
    }

    /// Checks an operation, and takes its holds if it can be applied.
    pub fn promise(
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

    /// Changes the balances and adds the ledger entry, unless an earlier commit of this transaction has done
    /// so.
    pub fn apply(&self, transaction: TransactionId, operation: Operation) -> Result<(), BankError> {
        let mut state = self.state();
        // A transaction that has holds is not in the ledger, which saves the lookup.
        if state.holds.is_prepared(transaction) || !state.books.has_applied(transaction)? {
            state.books.apply(transaction, operation)?;
            state.holds.apply(transaction, operation);
            state.unsynced.push((transaction, operation));
        }
        Ok(())
    }

    /// Returns when all applied operations are on disk, and settled.
    pub async fn sync_books(&self) -> Result<(), BankError> {
        let (sender, synced) = oneshot::channel();
        {
            let mut state = self.state();
            state.books.write_batch()?;
            let entries = std::mem::take(&mut state.unsynced);
            let (shared, unsettled) = (Arc::clone(&self.state), entries.clone());
            // A callback settles the operations, because the caller may stop waiting.
            let done = move |result: Result<(), BankError>| {
                if result.is_ok() {
                    let holds = &mut lock(&shared).holds;
                    for (_, operation) in unsettled {
                        holds.settle(operation);
                    }
                }
                let _ = sender.send(result);
            };
            self.durability.start_sync(&entries, Box::new(done))?;
        }
        synced.await.map_err(|_| BankError::WriterLost)?
    }

    /// Returns when the changes that were applied to the operation's accounts are on disk.
    pub(crate) async fn wait_until_settled(&self, operation: Operation) -> Result<(), BankError> {
        if !self.state().holds.are_settled(operation) {
            self.sync_books().await?;
        }
        Ok(())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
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
