//! Recovery of prepared branches from the data folder (R3).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;
use unanimo_core::participant::{RecoveredBranch, RecoveryConflict, Watermark, check_unpromised};
use unanimo_core::table::Witness;
use unanimo_core::{BranchInput, TransactionId};

use super::Dependencies;
use super::entry::{Entry, Requester};
use super::registry::Branches;
use crate::StartError;
use crate::lifecycle::{Lifecycle, spawn_supervised, spawn_tracked};
use crate::resource_manager::{BindingGuard, PromiseRestorer, ResourceCalls};
use crate::storage::Store;

/// Maximum time for which new transactions wait for the aborts of branches that have no Prepared record.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct BranchRecovery {
    branches: Arc<Branches>,
    calls: Arc<ResourceCalls>,
    binding: Option<Arc<BindingGuard>>,
    restorer: Arc<PromiseRestorer>,
    store: Arc<Store>,
    start: Witness,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
}

impl BranchRecovery {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        dependencies: &Dependencies,
        store: &Arc<Store>,
        binding: Option<Arc<BindingGuard>>,
    ) -> Self {
        Self {
            branches: Arc::clone(branches),
            calls: Arc::clone(&dependencies.calls),
            binding,
            restorer: Arc::clone(&dependencies.restorer),
            store: Arc::clone(store),
            start: dependencies.journal.start(),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
        }
    }

    /// Restores the holds of prepared branches and then the branches, before any traffic (R3). Returns the
    /// transactions that the resource manager has prepared but for which the journal has no promise. None if
    /// the participant stops.
    pub(crate) async fn recover(
        &self,
        promises: Vec<RecoveredBranch>,
    ) -> Option<Result<Vec<TransactionId>, StartError>> {
        if let Some(binding) = &self.binding {
            binding.check().await?;
        }
        self.restorer.restore_all(&promises).await?;
        for promise in promises {
            self.insert_recovered(promise);
        }
        let listed = self.calls.prepared().await?;
        if listed.is_none() && self.binding.is_some() {
            return Some(Err(StartError::NotForwarded { method: "prepared" }));
        }
        let mut unpromised = Vec::new();
        for transaction in listed.unwrap_or_default() {
            if self.branches.inspect(transaction, |entry| entry.is_some()) {
                continue;
            }
            if let Err(error) = self.check_abortable(transaction) {
                return Some(Err(error));
            }
            unpromised.push(transaction);
        }
        self.restorer.set_missing_aside().await;
        let restorer = Arc::clone(&self.restorer);
        self.spawn_until_stopped(async move { restorer.keep_restoring().await });
        Some(Ok(unpromised))
    }

    fn check_abortable(&self, transaction: TransactionId) -> Result<(), StartError> {
        let durable = Watermark::new(self.store.closed_below());
        let finish = self.store.finish(transaction)?;
        check_unpromised(transaction, finish.as_ref(), durable).map_err(|conflict| match conflict {
            RecoveryConflict::Committed => StartError::ResourceManagerBehind { transaction },
            RecoveryConflict::Closed => StartError::ResourceManagerHoldsClosed { transaction },
        })
    }

    /// [Binds](BindingGuard::bind) the database, and keeps advancing the binding in the background. None if
    /// the participant stops.
    pub(crate) async fn bind_database(&self, interval: Duration) -> Option<()> {
        if let Some(binding) = self.binding.clone() {
            binding.bind().await?;
            self.spawn_until_stopped(async move { binding.advance_periodically(interval).await });
        }
        Some(())
    }

    /// Spawns a task that a shutdown waits for.
    fn spawn_until_stopped(&self, task: impl Future + Send + 'static) {
        let lifecycle = Arc::clone(&self.lifecycle);
        spawn_tracked(&self.lifecycle, &self.tasks, async move {
            // Both are cancel-safe; dropping a call has the effect of a crash.
            tokio::select! {
                biased;
                _ = lifecycle.stopped() => {}
                _ = task => {}
            }
        });
    }

    /// Aborts branches that the resource manager has prepared without a Prepared record. Call it only after
    /// the cluster has confirmed this start (R11): until then the journal may be incomplete, and the vote may
    /// have been sent.
    ///
    /// After the timeout, the aborts continue in the background.
    pub(crate) async fn abort_unpromised(&self, unpromised: &[TransactionId]) {
        let until = Instant::now() + ABORT_TIMEOUT;
        for transaction in unpromised.iter().copied() {
            let (calls, lifecycle) = (Arc::clone(&self.calls), Arc::clone(&self.lifecycle));
            let mut aborting = spawn_supervised(&self.lifecycle, async move {
                // Both are cancel-safe; unfinished aborts are retried after the next start.
                tokio::select! {
                    biased;
                    _ = lifecycle.stopped() => {}
                    _ = calls.abort(transaction, None) => {}
                }
            });
            if timeout_at(until, &mut aborting).await.is_err() {
                // Creates a tombstone, so that new work under this id is refused while the `abort` call is
                // still running.
                self.branches
                    .step(transaction, BranchInput::Abort, Requester::Internal);
            }
        }
    }

    fn insert_recovered(&self, promise: RecoveredBranch) {
        let mut entry = Entry::new(promise.branch, false);
        entry.promised_at = Some(Witness {
            position: promise.position,
            ..self.start
        });
        self.branches.insert_recovered(entry);
    }
}
