//! The term in which this node admits transactions, and the transactions that it runs. Stepping down ends
//! both.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use unanimo_core::TransactionId;

use super::active_transactions::ActiveTransactions;
use super::inbox::TaskRequest;
use crate::driver::DriverError;
use crate::driver::transaction_usage::TransactionUsage;

pub(in crate::driver) struct LeaderState {
    /// The term in which this node leads and has applied all earlier decisions; none otherwise.
    ready: watch::Sender<Option<u64>>,
    running: Mutex<ActiveTransactions>,
}

impl LeaderState {
    pub(super) fn new(usage: Arc<TransactionUsage>) -> Self {
        Self {
            ready: watch::Sender::new(None),
            running: Mutex::new(ActiveTransactions::new(usage)),
        }
    }

    /// The term in which this node leads and is ready.
    pub(in crate::driver) fn term(&self) -> Result<u64, DriverError> {
        (*self.ready.borrow()).ok_or(DriverError::NotLeader)
    }

    /// Admits transactions in this term, until [`step_down`](Self::step_down). All earlier decisions must be
    /// applied.
    pub(in crate::driver) fn become_ready(&self, term: u64) {
        self.ready.send_replace(Some(term));
    }

    /// Subscribes to the term in which this node leads and is ready.
    pub(in crate::driver) fn readiness(&self) -> watch::Receiver<Option<u64>> {
        self.ready.subscribe()
    }

    pub(in crate::driver) fn running(&self) -> MutexGuard<'_, ActiveTransactions> {
        // The map is consistent between any two statements, so a panic elsewhere leaves it usable.
        self.running.lock()
    }

    pub(in crate::driver) fn runs(&self, transaction: TransactionId) -> bool {
        self.running().contains_key(&transaction)
    }

    /// Ends the leadership and the task of every transaction. A task that starts later checks the term
    /// itself.
    pub(in crate::driver) fn step_down(&self) {
        self.ready.send_replace(None);
        for active in self.running().values() {
            active.inbox.send(TaskRequest::Stop);
        }
    }
}
