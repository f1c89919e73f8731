//! Finished branches: they move from memory to the branch table, and are forgotten once they are closed (R7).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use unanimo_core::TransactionId;

use super::Dependencies;
use super::registry::Branches;
use crate::journal::BranchJournal;
use crate::lifecycle::Lifecycle;
use crate::{ParticipantOptions, StopReason};

/// Linger after the backlog for the branch table is drained, so that the next batch can fill. Each batch
/// wakes a blocking thread, and with a shared journal it also costs a statement that deletes the records of
/// its promises.
const FLUSH_DELAY: Duration = Duration::from_millis(20);

/// The minimum [`unremembered`](ParticipantOptions::unremembered) for the linger. During a linger the backlog
/// could reach a lower limit.
const MIN_BACKLOG_LIMIT: usize = 8192;

pub(crate) struct FinishedBranches {
    branches: Arc<Branches>,
    journal: Arc<dyn BranchJournal>,
    options: Arc<ParticipantOptions>,
    lifecycle: Arc<Lifecycle>,
}

impl FinishedBranches {
    pub(crate) fn new(branches: &Arc<Branches>, dependencies: &Dependencies) -> Self {
        Self {
            branches: Arc::clone(branches),
            journal: Arc::clone(&dependencies.journal),
            options: Arc::clone(&dependencies.options),
            lifecycle: Arc::clone(&dependencies.lifecycle),
        }
    }

    /// Moves finished branches from memory to the branch table, in batches.
    pub(crate) async fn flush_finished(self: Arc<Self>) {
        let lifecycle = &self.lifecycle;
        loop {
            // Both are cancel-safe.
            tokio::select! {
                () = lifecycle.stopping() => return,
                () = self.journal.finished() => {}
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
            let transactions = self.journal.store_finished().await?;
            if transactions.is_empty() {
                return Ok(());
            }
            let committed = self.branches.note_stored(&transactions);
            self.journal.note_committed(&committed);
        }
    }

    /// Forgets closed transactions, at most once per `forget_pause` (R7): makes the watermark durable, and
    /// then drops the finished branches below it. Starts when the cluster has confirmed this start.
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
        let Some(closed) = self.journal.close_below(below).await else {
            return Ok(());
        };
        closed?;
        // Flushes first, because a closed branch that reached the branch table after the deletion would stay
        // until the next round.
        self.flush_all().await?;
        self.journal.forget_closed().await
    }
}
