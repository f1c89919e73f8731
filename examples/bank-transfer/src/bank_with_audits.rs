//! A bank that also takes part in transactions that read: a resource manager that wraps the plain [`Bank`].
//!
//! It adds two requests. An *audit* reads the sum of all accounts, under a lock that excludes transfers:
//! [`audit_locks`](crate::audit_locks) explains that lock. A *check* asks whether an amount is available, and
//! shows the `ReadOnly` vote.
//!
//! The plain bank knows of neither. A transfer takes the lock here before the bank sees it, and releases it
//! once the bank has refused, applied or aborted it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use unanimo_core::Timestamp;
use unanimo_participant::{
    Durable, LockHolder, Preparation, Reason, ResourceError, ResourceManager, TransactionId,
};

use crate::audit_locks::{AuditLocks, TRANSFER_TIMEOUT, busy, wait_for_cut};
use crate::bank::{Bank, State, refused};
use crate::holds::Refusal;
use crate::{AccountId, BankError, BankRequest, Cents, Operation, Redo};

/// Deadlock timeout: a waiting audit votes No if no transfer finishes for this long. This is several times a
/// transfer's duration, so a transfer prepared here is then probably waiting for the audit at the other bank.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum wait of an audit. Half of the default voting timeout, so that its No arrives in time.
const AUDIT_MAX_WAIT: Duration = Duration::from_secs(5);

/// A [`Bank`] with audits and checks. Clones share their state.
#[derive(Clone)]
pub struct BankWithAudits {
    bank: Bank,
    holders: Arc<Mutex<Holders>>,
    /// Notified when a transfer releases the lock, for waiting audits.
    transfer_ended: Arc<Notify>,
    /// Notified when an audit releases the lock, for waiting transfers.
    audit_ended: Arc<Notify>,
}

/// The holders of the bank's lock, in its two modes. They are in memory only; `restore` rebuilds them.
#[derive(Debug, Default)]
struct Holders {
    transfers: BTreeSet<TransactionId>,
    audits: AuditLocks,
}

impl From<Bank> for BankWithAudits {
    /// Wraps a bank. A transaction that reaches the bank in another way bypasses the lock.
    fn from(bank: Bank) -> Self {
        Self {
            bank,
            holders: Arc::default(),
            transfer_ended: Arc::default(),
            audit_ended: Arc::default(),
        }
    }
}

impl ResourceManager for BankWithAudits {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(_)) => self.prepare_transfer(transaction, operation).await,
            Ok(BankRequest::Audit { cut }) => Ok(self.prepare_audit(transaction, cut).await?),
            Ok(BankRequest::Check { account, at_least }) => Ok(self.check(account, at_least).await?),
            Err(malformed) => Ok(Preparation::NoWith(Reason::not_understood(malformed.to_string()))),
        }
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        if let Ok(Redo::Audited { total }) = Redo::decode(&redo) {
            self.bank.state().books.write_audit(transaction, total)?;
            self.end_audit(transaction);
            return Ok(Durable::AfterSync);
        }
        let durable = self.bank.commit(transaction, redo).await?;
        self.end_transfer(transaction);
        Ok(durable)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        // The sums of audits are in the bank's books, so this covers them.
        self.bank.sync().await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.bank.abort(transaction, redo).await?;
        self.end_transfer(transaction);
        self.end_audit(transaction);
        Ok(())
    }

    /// Takes the lock again, unless the commit reached the disk before the crash.
    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let is_open = !self.has_committed(transaction)?;
        match Redo::decode(&redo) {
            Ok(Redo::Audited { .. }) if is_open => self.holders().audits.hold(transaction),
            Ok(Redo::Audited { .. }) => {}
            // The bank reports a redo that cannot be decoded.
            Ok(Redo::Move(_)) | Err(_) => {
                self.bank.restore(transaction, redo).await?;
                if is_open {
                    self.holders().transfers.insert(transaction);
                }
            }
        }
        Ok(())
    }

    /// Optional: tells an operator who asks `unanimo why` what a transaction waits for.
    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let Holders { transfers, audits } = &*self.holders();
        let holders: Vec<_> = match audits.is_waiting(transaction) {
            true => transfers.iter().copied().collect(),
            false => audits.blocking_audits(transaction).collect(),
        };
        Ok(holders.into_iter().map(LockHolder::Transaction).collect())
    }
}

impl BankWithAudits {
    /// The plain bank, for opening and listing accounts.
    pub fn bank(&self) -> &Bank {
        &self.bank
    }

    /// A page of the committed audits that follow `after`, sorted by id.
    pub fn audits(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, u64)>, BankError> {
        self.bank.state().books.audits(after, limit)
    }

    /// Waits while an audit blocks the transfer, and then lets the bank vote.
    async fn prepare_transfer(
        &self,
        transfer: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.check_new(transfer)?;
        let mut deadline = None;
        loop {
            // Subscribed before the check, so that no release is missed.
            let audit_ended = self.audit_ended.notified();
            if self.lock_for_transfer(transfer) {
                break;
            }
            let until = *deadline.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
            if timeout_at(until, audit_ended).await.is_err() {
                return Ok(busy("an audit holds the lock"));
            }
        }
        let vote = self.bank.prepare(transfer, operation).await;
        if !matches!(vote, Ok(Preparation::Yes { .. })) {
            self.end_transfer(transfer);
        }
        vote
    }

    /// Takes the lock. Returns false if an audit holds it, or has announced a cut before the transfer's
    /// start.
    fn lock_for_transfer(&self, transfer: TransactionId) -> bool {
        let mut holders = self.holders();
        if holders.audits.has_to_wait(transfer) {
            return false;
        }
        holders.transfers.insert(transfer);
        true
    }

    /// Reads the sum of all accounts once no transfer is prepared, and blocks new ones until the decision.
    async fn prepare_audit(&self, audit: TransactionId, cut: Timestamp) -> Result<Preparation, BankError> {
        self.check_new(audit)?;
        if let Err(reason) = self.holders().audits.announce(audit, cut) {
            return Ok(Preparation::NoWith(reason));
        }
        wait_for_cut(cut).await;
        let mut latest_deadline = None;
        loop {
            // Subscribed before the check, so that no release is missed.
            let transfer_ended = self.transfer_ended.notified();
            if self.lock_for_audit(audit) {
                break;
            }
            let now = Instant::now();
            let until = (now + AUDIT_TIMEOUT).min(*latest_deadline.get_or_insert(now + AUDIT_MAX_WAIT));
            if timeout_at(until, transfer_ended).await.is_err() {
                self.end_audit(audit);
                return Ok(busy("transfers are in flight"));
            }
        }
        let (_, sum) = self.bank.state().books.balances()?;
        let Ok(total) = u64::try_from(sum) else {
            self.end_audit(audit);
            return Ok(refused(format!("total balance overflows 64 bits: {sum} cents")));
        };
        let redo = Redo::Audited { total }.encode();
        Ok(Preparation::Yes { redo })
    }

    /// Takes the lock. Returns false if a transfer holds it.
    fn lock_for_audit(&self, audit: TransactionId) -> bool {
        let mut holders = self.holders();
        if !holders.transfers.is_empty() {
            return false;
        }
        holders.audits.hold(audit);
        true
    }

    /// Checks that an amount is available. Takes no holds, so it neither waits for audits nor blocks them.
    /// Like a debit, it waits for recent changes of the account to reach the disk before it refuses.
    async fn check(&self, account: AccountId, amount: Cents) -> Result<Preparation, BankError> {
        let check = || -> Result<Result<(), Refusal>, BankError> {
            let State { books, holds, .. } = &mut *self.bank.state();
            Ok(holds.check(account, amount, books.balance(account)?))
        };
        if check()?.is_ok() {
            return Ok(Preparation::ReadOnly);
        }
        self.bank
            .wait_until_settled(Operation::Debit { account, amount })
            .await?;
        Ok(check()?.map_or_else(refused, |()| Preparation::ReadOnly))
    }

    fn end_transfer(&self, transfer: TransactionId) {
        self.holders().transfers.remove(&transfer);
        self.transfer_ended.notify_waiters();
    }

    fn end_audit(&self, audit: TransactionId) {
        self.holders().audits.release(audit);
        self.audit_ended.notify_waiters();
    }

    /// Fails if the transaction has already committed at this bank, as a transfer or as an audit.
    fn check_new(&self, transaction: TransactionId) -> Result<(), BankError> {
        match self.has_committed(transaction)? {
            true => Err(BankError::PrepareAfterCommit { transaction }),
            false => Ok(()),
        }
    }

    fn has_committed(&self, transaction: TransactionId) -> Result<bool, BankError> {
        let books = &self.bank.state().books;
        Ok(books.has_applied(transaction)? || books.has_audit(transaction)?)
    }

    fn holders(&self) -> MutexGuard<'_, Holders> {
        self.holders.lock()
    }
}
