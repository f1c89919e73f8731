//! Branches that wait for an operator.

use unanimo_core::TransactionId;

use super::Participant;
use crate::resource_manager::{NotSetAside, SettleError, StuckBranch};

impl Participant {
    /// Branches that the resource manager cannot finish. Any entry is an alarm; `docs/operations/runbook.md`,
    /// "Branches changed by hand", has the remedy.
    pub fn stuck_branches(&self) -> Vec<StuckBranch> {
        self.inner.stuck.list()
    }

    /// Retries a branch that was [set aside](StuckBranch::set_aside), after its data has been repaired.
    ///
    /// # Errors
    ///
    /// [`NotSetAside`]; nothing was done.
    pub fn retry_branch(&self, transaction: TransactionId) -> Result<(), NotSetAside> {
        self.inner.set_aside.retry(transaction)
    }

    /// Marks the decision of a branch that was [set aside](StuckBranch::set_aside) as applied, and
    /// acknowledges it. The resource manager gets [`settle`](crate::ResourceManager::settle) instead of
    /// `commit` or `abort`. Before calling this, apply the decision in [`StuckBranch::call`] by hand and make
    /// it durable: the participant and the cluster rely on that. Returns when the record is on disk; dropping
    /// the future does not undo the settlement.
    ///
    /// # Errors
    ///
    /// [`SettleError::NotSetAside`] if nothing was done, and [`SettleError::Stopped`] if the participant has
    /// stopped.
    pub async fn settle_branch(&self, transaction: TransactionId) -> Result<(), SettleError> {
        self.inner.set_aside.settle(transaction).await
    }
}
