//! The reference resource manager: accounts with holds for transfers, and a lock for audits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_participant::Preparation;
use unanimo_table::{Checkpointer, Table};

use super::audit_locks::{AuditLocks, wait_for_cut};
use super::bank_request::Redo;
use super::books::{Books, MAX_PAGE, Totals};
use super::holds::{Holds, Refusal};
use crate::{AccountId, BankError, BankName, Cents, Operation};

/// Deadlock timeout: a waiting audit votes No if no transfer finishes for this long. This is several times a
/// transfer's duration, so a transfer prepared here is then probably waiting for the audit at the other bank.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum wait of an audit. Half of the default voting timeout, so that its No arrives in time.
const AUDIT_MAX_WAIT: Duration = Duration::from_secs(5);
/// How long a transfer waits for an audit's decision: half of the default voting timeout, so that the
/// transfer's No arrives in time. The decision usually takes milliseconds, unless a bank or the leader has
/// failed.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// One bank. Clones share their state.
///
/// A commit writes the balances and the ledger entry in one batch: a duplicate commit finds the entry and
/// changes nothing, and a crash leaves both or neither.
///
/// Holds of prepared transactions and locks of prepared audits are in memory only; at recovery they are
/// restored from the participant's journal.
#[derive(Clone)]
pub struct Bank {
    name: BankName,
    books: Books,
    pub(crate) checkpointer: Checkpointer,
    // Held while balances are read and changed, so that concurrent commits do not lose updates, and audits
    // read a consistent state.
    promises: Arc<Mutex<Promises>>,
    // Notified when a hold is released, for waiting audits.
    hold_released: Arc<Notify>,
    // Notified when an audit releases its lock, for waiting transfers.
    audit_ended: Arc<Notify>,
}

/// The holds and locks of prepared transactions.
#[derive(Debug, Default)]
struct Promises {
    holds: Holds,
    audits: AuditLocks,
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
        let refused = |what: String| Err(BankError::Refused { what });
        if accounts.len() > MAX_PAGE {
            return refused(format!(
                "{} accounts are too many for one call, use at most {MAX_PAGE}",
                accounts.len()
            ));
        }
        {
            let _promises = self.promises();
            let mut new = BTreeMap::new();
            for &(account, balance) in accounts {
                if account.bank() != self.name {
                    return refused(format!(
                        "account {account} belongs to {}, not {}",
                        account.bank(),
                        self.name
                    ));
                }
                match self.books.balance(account)? {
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
            self.books.open_accounts(&Vec::from_iter(new))?;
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

    /// Prepares an operation once no audit blocks it. Before it refuses the operation, it waits once for
    /// pending changes of the operation's accounts to reach the disk, because a pending credit may cover the
    /// amount.
    pub(crate) async fn prepare_move(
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

    /// Checks that an amount is available. Takes no holds, so it neither waits for audits nor blocks them.
    /// Like a debit, it waits once for pending changes of the account to reach the disk before it refuses.
    pub(crate) async fn check(&self, account: AccountId, amount: Cents) -> Result<Preparation, BankError> {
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
    /// see [`audit_locks`](crate::banks::audit_locks).
    pub(crate) async fn prepare_audit(
        &self,
        audit: TransactionId,
        cut: Timestamp,
    ) -> Result<Preparation, BankError> {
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

    /// Releases a transaction's holds and locks.
    pub(crate) fn release(&self, transaction: TransactionId) {
        let mut promises = self.promises();
        promises.holds.release(transaction);
        promises.audits.release(transaction);
        drop(promises);
        self.hold_released.notify_waiters();
        self.audit_ended.notify_waiters();
    }

    /// Writes the balances and the ledger entry. False if the operation was applied before.
    pub(crate) fn apply(&self, transaction: TransactionId, operation: Operation) -> Result<bool, BankError> {
        let mut promises = self.promises();
        let newly_applied = !self.books.has_applied(transaction)?;
        if newly_applied {
            self.books.apply(transaction, operation)?;
            promises.holds.apply(transaction, operation);
        } else {
            promises.holds.release(transaction);
        }
        drop(promises);
        self.hold_released.notify_waiters();
        Ok(newly_applied)
    }

    /// The transactions whose locks a waiting transaction needs: prepared transfers for an audit, and audits
    /// for a transfer.
    pub(crate) fn holders_for(&self, waiting: TransactionId) -> Vec<TransactionId> {
        let promises = self.promises();
        match promises.audits.is_waiting(waiting) {
            true => promises.holds.transactions().collect(),
            false => promises.audits.blocking_audits(waiting).collect(),
        }
    }

    /// Marks an applied operation as durable.
    pub(crate) fn settle(&self, operation: Operation) {
        self.promises().holds.settle(operation);
    }

    /// Records an audit's sum and releases its lock. The audit is committed, so all its members have read
    /// their sums.
    pub(crate) fn apply_audit(&self, audit: TransactionId, total: u64) -> Result<(), BankError> {
        self.books.write_audit(audit, total)?;
        self.release(audit);
        Ok(())
    }

    /// Restores the holds of a branch prepared before a restart, unless it was applied.
    pub(crate) fn restore_holds(&self, transaction: TransactionId, promised: Redo) -> Result<(), BankError> {
        let mut promises = self.promises();
        match promised {
            Redo::Move(operation) if !self.books.has_applied(transaction)? => {
                promises.holds.hold(transaction, operation);
            }
            Redo::Audited { .. } if !self.books.has_audit(transaction)? => promises.audits.hold(transaction),
            Redo::Move(_) | Redo::Audited { .. } => {}
        }
        Ok(())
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

fn refused(refusal: &Refusal) -> Preparation {
    Preparation::No {
        reason: refusal.to_string(),
    }
}

/// A transient No: a retry as a new transaction may succeed.
pub(crate) fn busy(why: &str) -> Preparation {
    Preparation::No {
        reason: format!("busy: {why}"),
    }
}
