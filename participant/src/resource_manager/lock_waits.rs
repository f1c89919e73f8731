//! The slow operations of this process, which may be waiting for locks.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use unanimo_core::deadlock::MAX_WAITS;
use unanimo_core::{Reason, TransactionId};

#[derive(Default)]
pub(crate) struct LockWaits {
    /// An entry whose receiver is gone belongs to an operation that has ended.
    waiters: Mutex<BTreeMap<TransactionId, oneshot::Sender<Reason>>>,
    added: Notify,
}

impl LockWaits {
    /// Lists an operation until this future is dropped. Resolves if the operation has to give up.
    pub(super) async fn until_victim(&self, transaction: TransactionId) -> Reason {
        let (sender, chosen) = oneshot::channel();
        self.lock().insert(transaction, sender);
        self.added.notify_one();
        match chosen.await {
            Ok(reason) => reason,
            // A concurrent wait of the same operation has taken the entry.
            Err(_) => std::future::pending().await,
        }
    }

    /// Resolves when an operation may have been listed.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    /// The oldest transactions with a slow operation, as many as fit into a report.
    pub(crate) fn list(&self) -> Vec<TransactionId> {
        let mut waiters = self.lock();
        waiters.retain(|_, waiter| !waiter.is_closed());
        waiters.keys().copied().take(MAX_WAITS).collect()
    }

    /// Makes an operation give up. Returns false if it has ended.
    pub(crate) fn interrupt(&self, transaction: TransactionId, reason: Reason) -> bool {
        let waiter = self.lock().remove(&transaction);
        waiter.is_some_and(|waiter| waiter.send(reason).is_ok())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, oneshot::Sender<Reason>>> {
        self.waiters.lock()
    }
}
