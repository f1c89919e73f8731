//! Finished branches: they move from memory to the branch table, and are forgotten once they are closed (R7).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use unanimo_core::TransactionId;

use super::dependencies::Dependencies;
use super::positions::JournalPositions;
use super::registry::Branches;
use crate::blocking::run_blocking;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{EndedTransactions, ResourceCalls};
use crate::storage::Store;
use crate::{DiskExecutor, ParticipantOptions, StopReason};

/// Linger after the backlog for the branch table is drained, so that the next batch can fill. Each batch wakes a blocking thread, and
/// with a shared journal it also costs a statement that deletes the records of its promises.
const FLUSH_DELAY: Duration = Duration::from_millis(20);

/// The minimum [`unremembered`](ParticipantOptions::unremembered) for the linger. During a linger the backlog could reach a lower limit.
const MIN_BACKLOG_LIMIT: usize = 8192;

pub(crate) struct FinishedBranches {
    branches: Arc<Branches>,
    store: Arc<Store>,
    positions: JournalPositions,
    calls: Arc<ResourceCalls>,
    ended: Arc<EndedTransactions>,
    options: Arc<ParticipantOptions>,
    lifecycle: Arc<Lifecycle>,
    disk_executor: DiskExecutor,
}

impl FinishedBranches {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        dependencies: &Dependencies,
        disk_executor: DiskExecutor,
    ) -> Self {
        Self {
            branches: Arc::clone(branches),
            store: Arc::clone(&dependencies.store),
            positions: JournalPositions::new(dependencies),
            calls: Arc::clone(&dependencies.calls),
            ended: Arc::clone(&dependencies.ended),
            options: Arc::clone(&dependencies.options),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            disk_executor,
        }
    }

    /// Moves finished branches from memory to the branch table, in batches.
    pub(crate) async fn flush_finished(self: Arc<Self>) {
        let (store, lifecycle) = (&self.store, &self.lifecycle);
        loop {
            // Both are cancel-safe.
            tokio::select! {
                () = lifecycle.stopping() => return,
                () = store.finished() => {}
            }
            if let Err(reason) = self.flush_all().await {
                return lifecycle.stop(reason);
            }
            if self.options.unremembered >= MIN_BACKLOG_LIMIT {
                tokio::select! {
                    () = lifecycle.stopping() => return,
                    () = sleep(FLUSH_DELAY) => {}
                }
            }
        }
    }

    /// Moves all branches whose outcome is durable.
    async fn flush_all(&self) -> Result<(), StopReason> {
        loop {
            let flushing = Arc::clone(&self.store);
            let transactions = run_blocking(self.disk_executor, move || flushing.flush_finished()).await?;
            if transactions.is_empty() {
                return Ok(());
            }
            let committed = self.branches.mark_stored(&transactions);
            self.ended.add(&committed);
            if self.calls.shared().is_some() {
                // With a shared journal, the resource manager may forget these commits without waiting for the next registration: their
                // marks stay until they are closed.
                self.ended.confirm(self.ended.end());
            }
        }
    }

    /// Forgets closed transactions, at most once per `forget_pause` (R7): makes the watermark durable, then drops
    /// finished branches below it from the branch table, then releases their journal segments. Starts when the
    /// cluster has confirmed this start.
    pub(crate) async fn forget_closed(self: Arc<Self>) {
        let lifecycle = &self.lifecycle;
        let mut watermark = self.branches.watermark();
        tokio::select! {
            () = lifecycle.stopping() => return,
            () = lifecycle.registered() => {}
        }
        loop {
            let below = watermark.borrow_and_update().below();
            if let Some(below) = below {
                let forgotten = tokio::select! {
                    () = lifecycle.stopping() => return,
                    forgotten = self.forget_below(below) => forgotten,
                };
                if let Err(reason) = forgotten {
                    return lifecycle.stop(reason);
                }
            }
            tokio::select! {
                () = lifecycle.stopping() => return,
                // Cannot fail: `branches` keeps the sender alive.
                _ = watermark.changed() => {}
            }
            // Transactions that are closed during this pause are batched into the next round.
            tokio::select! {
                () = lifecycle.stopping() => return,
                () = sleep(self.options.forget_pause) => {}
            }
        }
    }

    /// Cancel-safe: the next round forgets the remaining branches.
    async fn forget_below(&self, below: TransactionId) -> Result<(), StopReason> {
        if self.calls.close_below(below).await.is_none() {
            return Ok(());
        }
        let (store, generation) = (&self.store, self.positions.start().generation);
        store
            .close_below(&self.options.cluster, generation, below)
            .await?;
        // Flushes first, because a closed branch that reached the branch table after the deletion would stay until the next round.
        self.flush_all().await?;
        let mut from = Some(Vec::new());
        while let Some(key) = from {
            let dropping = Arc::clone(store);
            from = run_blocking(self.disk_executor, move || dropping.drop_closed(&key)).await?;
        }
        store.release_closed();
        Ok(())
    }
}
