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
//!
//! For a first reading, stop at [`Bank::open`], and skip `Check` and all that names an audit or a cut. Such
//! an audit is an extra, a [transaction that reads all accounts](crate::audit_locks), and is distinct from
//! the [audit after a run](crate::audit).

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_participant::{Durable, LockHolder, Preparation, ResourceError, ResourceManager};
use unanimo_table::{Checkpointer, SledOptions, SledTable, Table};

use crate::audit_locks::{AuditLocks, TRANSFER_TIMEOUT, wait_for_cut};
use crate::books::Books;
use crate::holds::{Holds, Refusal};
use crate::{AccountId, BankError, BankName, BankRequest, Cents, Operation, Redo, Totals};

/// One bank. Clones share their state.
#[derive(Clone)]
pub struct Bank {
    name: BankName,
    /// The balances and the ledger. A change is visible at once, and on disk after the next checkpoint.
    books: Books,
    checkpointer: Checkpointer,
    /// Locked while balances are read and changed, so that concurrent commits do not lose updates, and audits
    /// read a consistent state.
    promises: Arc<Mutex<Promises>>,
    /// Notified when a hold is released, for waiting audits.
    hold_released: Arc<Notify>,
    /// Notified when an audit releases its lock, for waiting transfers.
    audit_ended: Arc<Notify>,
}

/// What the bank has promised. It is in memory only; `restore` rebuilds it.
#[derive(Debug, Default)]
struct Promises {
    holds: Holds,
    audits: AuditLocks,
}

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        Ok(match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(operation)) => self.prepare_transfer(transaction, operation).await?,
            Ok(BankRequest::Check { account, at_least }) => self.check(account, at_least).await?,
            Ok(BankRequest::Audit { cut }) => self.prepare_audit(transaction, cut).await?,
            Err(malformed) => Preparation::No {
                reason: malformed.to_string(),
            },
        })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        match read_redo(transaction, &redo)? {
            Redo::Move(operation) => self.apply(transaction, operation)?,
            Redo::Audited { total } => {
                self.books.write_audit(transaction, total)?;
                self.release(transaction);
            }
        }
        // The application need not wait for the disk. The library keeps the redo until a later `sync` has
        // returned, and repeats the commit if the bank crashes before that.
        Ok(Durable::AfterSync)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        Ok(self.checkpointer.wait_durable().await.map_err(BankError::from)?)
    }

    async fn abort(&self, transaction: TransactionId, _redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let redo = read_redo(transaction, &redo)?;
        let mut promises = self.promises();
        match redo {
            Redo::Move(operation) if !self.books.has_applied(transaction)? => {
                promises.holds.hold(transaction, operation);
            }
            Redo::Audited { .. } if !self.books.has_audit(transaction)? => promises.audits.hold(transaction),
            // The commit reached the disk before the crash, so there is nothing to hold.
            Redo::Move(_) | Redo::Audited { .. } => {}
        }
        Ok(())
    }

    /// Optional: tells an operator who asks `unanimo why` what a transaction waits for.
    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let Promises { holds, audits } = &*self.promises();
        Ok(match audits.is_waiting(transaction) {
            true => holds.transactions().map(LockHolder::Transaction).collect(),
            false => audits
                .blocking_audits(transaction)
                .map(LockHolder::Transaction)
                .collect(),
        })
    }
}

/// The result of an attempt to take holds.
enum HoldAttempt {
    Answered(Preparation),
    /// An audit holds the lock, or has announced a cut before the start of this transaction.
    BlockedByAudit,
    /// The operation is refused, but may succeed once an applied credit is on disk.
    Unsettled(Refusal),
}

impl Bank {
    /// Votes on a bank's part of a transfer. The vote usually comes at once. It waits in two cases: while an
    /// audit locks the bank, and, before a No, until recent credits are on disk and can be spent.
    async fn prepare_transfer(
        &self,
        transaction: TransactionId,
        operation: Operation,
    ) -> Result<Preparation, BankError> {
        let mut deadline = None;
        let mut waited_for_disk = false;
        loop {
            // Subscribed before the check, so that no release is missed.
            let audit_ended = self.audit_ended.notified();
            match self.promise(transaction, operation)? {
                HoldAttempt::Answered(answer) => return Ok(answer),
                HoldAttempt::Unsettled(refusal) if waited_for_disk => return Ok(refused(&refusal)),
                HoldAttempt::Unsettled(_) => {
                    self.checkpointer.wait_durable().await?;
                    waited_for_disk = true;
                    continue;
                }
                HoldAttempt::BlockedByAudit => {}
            }
            let until = *deadline.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
            if timeout_at(until, audit_ended).await.is_err() {
                return Ok(busy("an audit holds the lock"));
            }
        }
    }

    /// Checks an operation, and takes its holds if it can be applied.
    fn promise(&self, transaction: TransactionId, operation: Operation) -> Result<HoldAttempt, BankError> {
        let mut promises = self.promises();
        self.check_new(transaction)?;
        if promises.audits.has_to_wait(transaction) {
            return Ok(HoldAttempt::BlockedByAudit);
        }
        let promised = promises
            .holds
            .promise(transaction, operation, |account| self.own_balance(account))?;
        Ok(match promised {
            Ok(()) => HoldAttempt::Answered(Preparation::Yes {
                redo: Redo::Move(operation).encode(),
            }),
            Err(refusal) if promises.holds.are_settled(operation) => HoldAttempt::Answered(refused(&refusal)),
            Err(refusal) => HoldAttempt::Unsettled(refusal),
        })
    }

    /// Writes the balances and the ledger entry, unless an earlier commit of this transaction has done so.
    fn apply(&self, transaction: TransactionId, operation: Operation) -> Result<(), BankError> {
        let mut promises = self.promises();
        let is_new = !self.books.has_applied(transaction)?;
        if is_new {
            self.books.apply(transaction, operation)?;
            promises.holds.apply(transaction, operation);
        } else {
            promises.holds.release(transaction);
        }
        drop(promises);
        self.hold_released.notify_waiters();
        if is_new {
            let bank = self.clone();
            self.checkpointer.durable_soon(move |result| {
                // `sync` reports a failure.
                if result.is_ok() {
                    bank.promises().holds.settle(operation);
                }
            });
        }
        Ok(())
    }

    /// Releases a transaction's holds and locks.
    fn release(&self, transaction: TransactionId) {
        let mut promises = self.promises();
        promises.holds.release(transaction);
        promises.audits.release(transaction);
        drop(promises);
        self.hold_released.notify_waiters();
        self.audit_ended.notify_waiters();
    }

    /// Fails if the transaction has already committed at this bank, because a Prepare for it then violates
    /// the protocol.
    fn check_new(&self, transaction: TransactionId) -> Result<(), BankError> {
        if self.books.has_applied(transaction)? || self.books.has_audit(transaction)? {
            let what = format!("transaction {transaction} receives a Prepare after its commit");
            return Err(BankError::Mismatch { what });
        }
        Ok(())
    }

    /// The balance of an account. Accounts of the other bank count as unknown.
    fn own_balance(&self, account: AccountId) -> Result<Option<Cents>, BankError> {
        if account.bank() == self.name {
            self.books.balance(account)
        } else {
            Ok(None)
        }
    }

    fn promises(&self) -> MutexGuard<'_, Promises> {
        self.promises.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_redo(transaction: TransactionId, redo: &[u8]) -> Result<Redo, BankError> {
    Redo::decode(redo).map_err(|error| BankError::Mismatch {
        what: format!("cannot decode the redo of {transaction}: {error}"),
    })
}

fn refused(refusal: &Refusal) -> Preparation {
    Preparation::No {
        reason: refusal.to_string(),
    }
}

/// A transient No: a retry as a new transaction may succeed.
pub fn busy(why: &str) -> Preparation {
    Preparation::No {
        reason: format!("busy: {why}"),
    }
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
        Self {
            name,
            books: Books::new(table),
            checkpointer,
            promises: Arc::default(),
            hold_released: Arc::default(),
            audit_ended: Arc::default(),
        }
    }

    /// The bank's name.
    pub fn name(&self) -> BankName {
        self.name
    }

    /// Opens accounts, all or none, and returns when they are on disk. Reopening an account with its current
    /// balance has no effect.
    pub async fn load(&self, accounts: &[(AccountId, Cents)]) -> Result<(), BankError> {
        {
            let _promises = self.promises();
            self.books.open_accounts(self.name, accounts)?;
        }
        Ok(self.checkpointer.wait_durable().await?)
    }

    /// Consistent sums over all accounts.
    pub fn totals(&self) -> Result<Totals, BankError> {
        // The lock excludes commits between the two scans.
        let _promises = self.promises();
        let (accounts, balance) = self.books.balances()?;
        Ok(Totals {
            accounts,
            balance,
            ledger_entries: self.books.ledger_entries()?,
        })
    }

    /// A page of the accounts that follow `after`, sorted by name.
    pub fn accounts(
        &self,
        after: Option<AccountId>,
        limit: usize,
    ) -> Result<Vec<(AccountId, Cents)>, BankError> {
        self.books.accounts(after, limit)
    }

    /// A page of the ledger after this transaction, sorted by id.
    pub fn ledger(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, Operation)>, BankError> {
        self.books.ledger(after, limit)
    }

    /// A page of the committed audits that follow `after`, sorted by id.
    pub fn audits(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, u64)>, BankError> {
        self.books.audits(after, limit)
    }
}

/// Deadlock timeout: a waiting audit votes No if no transfer finishes for this long. This is several times a
/// transfer's duration, so a transfer prepared here is then probably waiting for the audit at the other bank.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum wait of an audit. Half of the default voting timeout, so that its No arrives in time.
const AUDIT_MAX_WAIT: Duration = Duration::from_secs(5);

/// Transactions that read.
impl Bank {
    /// Checks that an amount is available. Takes no holds, so it neither waits for audits nor blocks them.
    /// Like a debit, it waits once for pending changes of the account to reach the disk before it refuses.
    async fn check(&self, account: AccountId, amount: Cents) -> Result<Preparation, BankError> {
        let debit = Operation::Debit { account, amount };
        let mut waited_for_disk = false;
        loop {
            {
                let promises = self.promises();
                let Err(refusal) = promises.holds.check(account, amount, self.own_balance(account)?) else {
                    return Ok(Preparation::ReadOnly);
                };
                if waited_for_disk || promises.holds.are_settled(debit) {
                    return Ok(refused(&refusal));
                }
            }
            self.checkpointer.wait_durable().await?;
            waited_for_disk = true;
        }
    }

    /// Reads the sum of all accounts once no transfer is prepared, and blocks new ones until the decision:
    /// see [`audit_locks`](crate::audit_locks).
    async fn prepare_audit(&self, audit: TransactionId, cut: Timestamp) -> Result<Preparation, BankError> {
        if let Err(reason) = self.promises().audits.announce(audit, cut) {
            return Ok(Preparation::No { reason });
        }
        wait_for_cut(cut).await;
        let mut latest_deadline = None;
        loop {
            // Subscribed before the check, so that no release is missed.
            let hold_released = self.hold_released.notified();
            if let Some(sum) = self.lock_and_read(audit)? {
                let Ok(total) = u64::try_from(sum) else {
                    self.release(audit);
                    let reason = format!("total balance overflows 64 bits: {sum} cents");
                    return Ok(Preparation::No { reason });
                };
                let redo = Redo::Audited { total }.encode();
                return Ok(Preparation::Yes { redo });
            }
            let now = Instant::now();
            let until = (now + AUDIT_TIMEOUT).min(*latest_deadline.get_or_insert(now + AUDIT_MAX_WAIT));
            if timeout_at(until, hold_released).await.is_err() {
                self.release(audit);
                return Ok(busy("transfers are in flight"));
            }
        }
    }

    /// Takes the lock and reads the sum of all accounts. While a transfer is prepared, returns `None` and
    /// does not take the lock.
    fn lock_and_read(&self, audit: TransactionId) -> Result<Option<u128>, BankError> {
        let mut promises = self.promises();
        self.check_new(audit)?;
        if !promises.holds.is_empty() {
            return Ok(None);
        }
        let (_, sum) = self.books.balances()?;
        promises.audits.hold(audit);
        Ok(Some(sum))
    }
}
