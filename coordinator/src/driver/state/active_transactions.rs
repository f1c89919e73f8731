//! The active transactions of this node, each with a handle on its task.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use unanimo_core::table::Command;
use unanimo_core::{Decision, ParticipantId, RequestHash, TransactionId, TransactionInput, TransactionPhase};

use super::DriverState;
use crate::driver::DriverError;
use crate::driver::participant_calls::FailedCalls;
use crate::driver::transaction_usage::{InFlightSlot, TransactionUsage};

/// The active transactions by id, and the admission of new ones. The map is read-only apart from `insert` and `remove`, which update the
/// number of transactions in [`TransactionUsage`].
pub(in crate::driver) struct ActiveTransactions {
    by_id: BTreeMap<TransactionId, ActiveTransaction>,
    usage: Arc<TransactionUsage>,
    /// Set when this node stops: no transaction starts after that.
    is_handing_over: bool,
}

impl ActiveTransactions {
    pub(in crate::driver) fn new(usage: Arc<TransactionUsage>) -> Self {
        Self {
            by_id: BTreeMap::new(),
            usage,
            is_handing_over: false,
        }
    }

    /// Refuses new transactions from now on.
    pub(in crate::driver) fn hand_over(&mut self) {
        self.is_handing_over = true;
    }

    pub(in crate::driver) fn check_not_handing_over(&self) -> Result<(), DriverError> {
        match self.is_handing_over {
            true => Err(DriverError::HandingOver),
            false => Ok(()),
        }
    }

    /// Reserves a slot for a new transaction. Needs the lock, so that check and reservation are atomic, and `drain` sees every reservation.
    pub(in crate::driver) fn admit(
        &self,
        operation_bytes: usize,
        have_overdue_votes: impl FnOnce() -> bool,
    ) -> Result<InFlightSlot, DriverError> {
        self.check_not_handing_over()?;
        self.usage.admit(operation_bytes, have_overdue_votes)
    }

    pub(in crate::driver) fn insert(&mut self, transaction: TransactionId, active: ActiveTransaction) {
        self.by_id.insert(transaction, active);
        self.usage.set_active(self.by_id.len());
    }

    pub(in crate::driver) fn remove(&mut self, transaction: TransactionId) {
        self.by_id.remove(&transaction);
        self.usage.set_active(self.by_id.len());
    }
}

impl Deref for ActiveTransactions {
    type Target = BTreeMap<TransactionId, ActiveTransaction>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

/// A transaction that this node is running.
pub(crate) struct ActiveTransaction {
    pub(crate) request_hash: RequestHash,
    pub(crate) answer: watch::Receiver<Option<TransactionResult>>,
    pub(crate) started: Instant,
    pub(crate) inbox: Arc<Inbox>,
}

/// The result of an active transaction, for its callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransactionResult {
    /// Recorded in the table (R2).
    Decided(Decision),
    /// The id belongs to another request.
    Mismatch(RequestHash),
    /// The transaction was closed before it was decided, so it never gets a decision.
    Expired {
        /// Transactions below this id are closed.
        watermark: TransactionId,
    },
    /// This node has lost the leadership before it knew the decision, or the proposal has failed. An inquiry or a retry starts the
    /// transaction again if it is undecided.
    Lost,
    /// The votes call for an abort, but the lost cluster that this one replaces may have committed the transaction.
    PossiblyCommitted,
}

/// Requests to the task of a transaction: to abort it, to count an acknowledgement, to report its progress, or to end.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Notified after each request.
    received: Notify,
    abort: AtomicBool,
    is_forgotten: AtomicBool,
    acknowledgements: Mutex<Vec<TransactionInput>>,
    inspectors: Mutex<Vec<oneshot::Sender<TransactionProgress>>>,
}

impl Inbox {
    pub(crate) fn request_abort(&self) {
        self.abort.store(true, Ordering::Release);
        self.received.notify_one();
    }

    /// Ends the task, because the record of its decision has expired. Members in doubt inquire, and get an Abort (R7).
    pub(crate) fn forget(&self) {
        self.is_forgotten.store(true, Ordering::Release);
        self.received.notify_one();
    }

    pub(in crate::driver) fn is_forgotten(&self) -> bool {
        self.is_forgotten.load(Ordering::Acquire)
    }

    /// Hands the task an acknowledgement that did not arrive through its own calls.
    pub(crate) fn acknowledge(&self, acknowledged: TransactionInput) {
        let mut acknowledgements = self
            .acknowledgements
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        acknowledgements.push(acknowledged);
        drop(acknowledgements);
        self.received.notify_one();
    }

    /// Requests the progress of the transaction. The channel closes without a reply if the task has ended.
    pub(crate) fn inspect(&self) -> oneshot::Receiver<TransactionProgress> {
        let (inspector, progress) = oneshot::channel();
        let mut inspectors = self.inspectors.lock().unwrap_or_else(PoisonError::into_inner);
        inspectors.push(inspector);
        drop(inspectors);
        self.received.notify_one();
        progress
    }

    /// Resolves after a request.
    pub(in crate::driver) fn received(&self) -> Notified<'_> {
        self.received.notified()
    }

    /// Whether an abort was requested since the last call.
    pub(in crate::driver) fn take_abort(&self) -> bool {
        self.abort.swap(false, Ordering::Acquire)
    }

    /// Takes the acknowledgements since the last call.
    pub(in crate::driver) fn take_acknowledgements(&self) -> Vec<TransactionInput> {
        let mut acknowledgements = self
            .acknowledgements
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *acknowledgements)
    }

    /// Takes the channels of the callers that wait for the progress.
    pub(in crate::driver) fn take_inspectors(&self) -> Vec<oneshot::Sender<TransactionProgress>> {
        let mut inspectors = self.inspectors.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *inspectors)
    }
}

/// The progress of an active transaction, for operators.
pub(crate) struct TransactionProgress {
    pub(crate) phase: TransactionPhase,
    /// Time until the voting deadline.
    pub(crate) remaining: Duration,
    /// When the votes arrived. A member that votes again has several entries, in order.
    pub(crate) voted_at: Vec<(ParticipantId, Instant)>,
    /// The failed calls of the current phase, by member.
    pub(crate) failed_calls: BTreeMap<ParticipantId, FailedCalls>,
    /// The command that records the acknowledgements so far. None if there are none, or if all members have acknowledged.
    pub(crate) acknowledged: Option<Command>,
}

impl DriverState {
    pub(in crate::driver) fn running(&self) -> MutexGuard<'_, ActiveTransactions> {
        // The map is consistent between any two statements, so a panic elsewhere leaves it usable.
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::driver) fn runs(&self, transaction: TransactionId) -> bool {
        self.running().contains_key(&transaction)
    }
}
