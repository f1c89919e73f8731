//! The active transactions of this node, each with a handle on its task.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;
use unanimo_core::{Decision, Members, RequestHash, TransactionId};

use super::inbox::Inbox;
use crate::driver::DriverError;
use crate::driver::transaction_usage::{InFlightSlot, TransactionUsage};

/// The active transactions by id, and the admission of new ones. The map is read-only apart from `insert` and
/// `remove`, which update the number of transactions in [`TransactionUsage`].
pub(in crate::driver) struct ActiveTransactions {
    by_id: BTreeMap<TransactionId, Arc<ActiveTransaction>>,
    usage: Arc<TransactionUsage>,
    /// Set when this node stops: no transaction starts after that.
    is_handing_over: bool,
}

impl ActiveTransactions {
    pub(super) fn new(usage: Arc<TransactionUsage>) -> Self {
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

    /// Reserves a slot for a new transaction. Needs the lock, so that check and reservation are atomic, and
    /// `drain` sees every reservation.
    pub(in crate::driver) fn admit(
        &self,
        operation_bytes: usize,
        have_overdue_votes: impl FnOnce() -> bool,
    ) -> Result<InFlightSlot, DriverError> {
        self.check_not_handing_over()?;
        self.usage.admit(operation_bytes, have_overdue_votes)
    }

    pub(in crate::driver) fn insert(&mut self, transaction: TransactionId, active: Arc<ActiveTransaction>) {
        self.by_id.insert(transaction, active);
        self.usage.set_active(self.by_id.len());
    }

    pub(in crate::driver) fn remove(&mut self, transaction: TransactionId) {
        self.by_id.remove(&transaction);
        self.usage.set_active(self.by_id.len());
    }
}

impl Deref for ActiveTransactions {
    type Target = BTreeMap<TransactionId, Arc<ActiveTransaction>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

/// A transaction that this node is running, shared by its task and its callers.
pub(crate) struct ActiveTransaction {
    pub(crate) request_hash: RequestHash,
    /// Set at the latest when the task is dropped.
    pub(crate) answer: SetOnce<TransactionResult>,
    /// The members that have reported to this task that they have applied the commit.
    pub(crate) applied: watch::Sender<Members>,
    pub(crate) started: Instant,
    pub(crate) inbox: Inbox,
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
    /// This node has lost the leadership before it knew the decision, or the proposal has failed. An inquiry
    /// or a retry starts the transaction again if it is undecided.
    Lost,
    /// The votes imply an abort, but the lost cluster that this one replaces may have committed the
    /// transaction.
    PossiblyCommitted,
}

/// Ages of the oldest active transactions on this leader.
pub(crate) struct Ages {
    /// Age of the oldest transaction that is voting or deciding. 0 if there is none.
    pub(crate) in_flight: Duration,
    /// Age of the oldest transaction that waits for acknowledgements. 0 if there is none.
    pub(crate) completing: Duration,
}

impl ActiveTransactions {
    pub(in crate::driver) fn ages(&self) -> Ages {
        let (mut in_flight, mut completing): (Option<Instant>, Option<Instant>) = (None, None);
        for active in self.values() {
            let is_later = |oldest: Option<Instant>| oldest.is_some_and(|oldest| oldest <= active.started);
            // Skips transactions that cannot be the oldest. That covers most of them, because the map is
            // sorted by id, and so roughly by age. The scan has to be short, because it blocks new
            // transactions.
            if is_later(in_flight) && is_later(completing) {
                continue;
            }
            let oldest = match active.answer.get() {
                None => &mut in_flight,
                Some(_) => &mut completing,
            };
            if !is_later(*oldest) {
                *oldest = Some(active.started);
            }
        }
        let age = |oldest: Option<Instant>| oldest.map_or(Duration::ZERO, |started| started.elapsed());
        Ages {
            in_flight: age(in_flight),
            completing: age(completing),
        }
    }
}
