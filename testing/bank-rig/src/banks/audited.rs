//! What a bank in a database adds to its adapter: transfers wait for audits, and operations wait for a server
//! that restarts.
//!
//! The lock that keeps an audit consistent is in the database: a table lock on PostgreSQL, and a row, the
//! gate, on MariaDB. That lock alone would be correct, but most audits would deadlock across the banks: the
//! audit waits here for a prepared transfer, which waits for the audit at the other bank. So each process also
//! holds back the transfers that started after an audit's [cut](reference_bank::audit_locks).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use reference_bank::BankRequest;
use reference_bank::audit_locks::{AuditLocks, TRANSFER_TIMEOUT, wait_for_cut};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Durable, LockHolder, Preparation, ResourceError, ResourceManager, Settlement,
};
use unanimo_transport::{Clock as _, SystemClock};

/// How long a bank waits for its server at its start.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Deadlock timeout: an audit votes No after it has retried for this long.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);
const AUDIT_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The reasons with which a closed gate refuses a transfer, and open transfers refuse an audit.
pub(super) const AUDIT_LOCK_BUSY: &str = "busy: an audit holds the lock";
pub(super) const TRANSFERS_BUSY: &str = "busy: transfers are in flight";

/// The resource manager of a bank in a database, around its adapter's.
pub(super) struct AuditedBank<R> {
    adapter: R,
    /// The connection string of the database, if it has a gate.
    gate: Option<String>,
    /// This process's audits that wait for the lock or hold it.
    audits: Mutex<AuditLocks>,
    audit_ended: Notify,
}

impl<R: ResourceManager> AuditedBank<R> {
    pub(super) fn new(adapter: R, gate: Option<String>) -> Self {
        Self {
            adapter,
            gate,
            audits: Mutex::default(),
            audit_ended: Notify::new(),
        }
    }

    /// Waits until no audit blocks the transfer. False after the deadline.
    async fn wait_for_audits(&self, transfer: TransactionId, deadline: Instant) -> bool {
        loop {
            // Subscribed before the check, so that no release is missed.
            let audit_ended = self.audit_ended.notified();
            if !self.audits.lock().has_to_wait(transfer) {
                return true;
            }
            if timeout_at(deadline, audit_ended).await.is_err() {
                return false;
            }
        }
    }

    /// Publishes the cut at the gate. Until the audit times out, all processes of the bank refuse transfers
    /// that started after the cut.
    async fn announce(&self, cut: Timestamp) -> Result<(), mysql_async::Error> {
        let Some(url) = &self.gate else { return Ok(()) };
        let mut connection = Conn::from_url(url).await?;
        // The server may have autocommit disabled by default.
        connection.query_drop("set autocommit = 1").await?;
        let announce = "update gate set cut_ms = ?, cut_until = now(3) + interval ? microsecond";
        let duration_us = (cut.since(SystemClock.now()) + AUDIT_TIMEOUT).as_micros() as u64;
        connection
            .exec_drop(announce, (cut.unix_ms(), duration_us))
            .await?;
        connection.disconnect().await
    }

    /// Runs an operation, with retries until the deadline: the server may be restarting, an audit at another
    /// process may hold the gate, or prepared transfers may keep an audit from it.
    async fn prepare_until(
        &self,
        transaction: TransactionId,
        operation: Bytes,
        deadline: Instant,
        retry_interval: Duration,
    ) -> Result<Preparation, ResourceError> {
        loop {
            match self.adapter.prepare(transaction, operation.clone()).await {
                Err(ResourceError::Unavailable { .. }) if Instant::now() < deadline => {
                    // The server may still have the work whose reply was lost.
                    while self.adapter.abort(transaction, None).await.is_err() && Instant::now() < deadline {
                        sleep(RETRY_INTERVAL).await;
                    }
                }
                Ok(Preparation::NoWith(reason))
                    if matches!(reason.text(), AUDIT_LOCK_BUSY | TRANSFERS_BUSY)
                        && Instant::now() < deadline => {}
                prepared => return prepared,
            }
            sleep(retry_interval).await;
        }
    }

    fn release(&self, transaction: TransactionId) {
        self.audits.lock().release(transaction);
        self.audit_ended.notify_waiters();
    }
}

impl<R: ResourceManager> ResourceManager for AuditedBank<R> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let (mut deadline, mut retry_interval) = (Instant::now() + TRANSFER_TIMEOUT, RETRY_INTERVAL);
        match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(_)) if !self.wait_for_audits(transaction, deadline).await => {
                let reason = AUDIT_LOCK_BUSY.to_owned();
                return Ok(Preparation::No { reason });
            }
            Ok(BankRequest::Audit { cut }) => {
                if let Err(reason) = self.audits.lock().announce(transaction, cut) {
                    return Ok(Preparation::NoWith(reason));
                }
                if let Err(error) = self.announce(cut).await {
                    self.release(transaction);
                    return Err(ResourceError::unavailable(error));
                }
                wait_for_cut(cut).await;
                (deadline, retry_interval) = (Instant::now() + AUDIT_TIMEOUT, AUDIT_RETRY_INTERVAL);
            }
            // The adapter reports malformed operations.
            Ok(BankRequest::Move(_) | BankRequest::Check { .. }) | Err(_) => {}
        }
        let prepared = self
            .prepare_until(transaction, operation, deadline, retry_interval)
            .await;
        if !matches!(prepared, Ok(Preparation::Yes { .. })) {
            self.release(transaction);
        }
        prepared
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.adapter.vote(transaction, redo).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let committed = self.adapter.commit(transaction, redo).await?;
        self.release(transaction);
        Ok(committed)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.adapter.abort(transaction, redo).await?;
        self.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.adapter.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.adapter.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.adapter.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.adapter.settle(transaction, settlement).await?;
        self.release(transaction);
        Ok(())
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let audits: Vec<_> = self.audits.lock().blocking_audits(transaction).collect();
        if audits.is_empty() {
            return self.adapter.lock_holders(transaction).await;
        }
        Ok(audits.into_iter().map(LockHolder::Transaction).collect())
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.adapter.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.adapter.shared_journal()
    }
}
