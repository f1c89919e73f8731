//! Branches that are set aside: an operator requests a retry, or applies their decision by hand.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;
use unanimo_core::{Generation, ParticipantId, TransactionId};

use super::Dependencies;
use super::registry::Branches;
use crate::StopReason;
use crate::error::Refusal;
use crate::journal::{BranchJournal, PendingDecision};
use crate::lifecycle::{Lifecycle, spawn_tracked};
use crate::resource_manager::{
    NotSetAside, PromiseRestorer, Release, ResourceCalls, SettleError, Settlement, StuckBranches, StuckCall,
};

#[derive(Clone)]
pub(crate) struct SetAsideBranches {
    branches: Arc<Branches>,
    calls: Arc<ResourceCalls>,
    restorer: Arc<PromiseRestorer>,
    stuck: Arc<StuckBranches>,
    journal: Arc<dyn BranchJournal>,
    participant: ParticipantId,
    generation: Generation,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
}

impl SetAsideBranches {
    pub(crate) fn new(branches: &Arc<Branches>, dependencies: &Dependencies) -> Self {
        Self {
            branches: Arc::clone(branches),
            calls: Arc::clone(&dependencies.calls),
            restorer: Arc::clone(&dependencies.restorer),
            stuck: Arc::clone(&dependencies.stuck),
            journal: Arc::clone(&dependencies.journal),
            participant: dependencies.options.name.clone(),
            generation: dependencies.generation,
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
        }
    }

    /// Retries the resource manager's call for a branch that was set aside.
    pub(crate) fn retry(&self, transaction: TransactionId) -> Result<(), NotSetAside> {
        self.stuck.release(transaction, Release::Retry)?;
        self.log_release(transaction, Release::Retry);
        Ok(())
    }

    /// Records the decision of a branch that was set aside as applied. Returns when the record is durable.
    pub(crate) async fn settle(&self, transaction: TransactionId) -> Result<(), SettleError> {
        if let Err(Refusal::Stopped(reason)) = self.lifecycle.check_running() {
            return Err(SettleError::Stopped(reason));
        }
        let settlement = self.restorer.settle(transaction).await?;
        self.log_release(transaction, Release::Settled);
        let (sender, settled) = oneshot::channel();
        let this = self.clone();
        // A separate task, so that a cancelled caller does not interrupt the settlement. A shutdown waits for
        // the task.
        spawn_tracked(&self.lifecycle, &self.tasks, async move {
            if let Some(settled) = this.record_settled(transaction, settlement).await {
                // The send fails only if the caller was cancelled and needs no result.
                let _ = sender.send(settled);
            }
        });
        match settled.await {
            Ok(settled) => settled.map_err(SettleError::Stopped),
            // Awaited here and not in the task, because a shutdown waits for the task before it stops the
            // participant.
            Err(_) => Err(SettleError::Stopped(self.lifecycle.stopped().await)),
        }
    }

    /// As [`settle`](Self::settle), for a coordinator that delivers this decision on behalf of an operator.
    /// Refuses while the decision is being retried, because a retry may repeat the operator's change. Any
    /// other branch gets the decision as usual.
    pub(super) async fn settle_delivered(
        &self,
        transaction: TransactionId,
        decision: StuckCall,
    ) -> Result<(), Refusal> {
        let stuck = self.stuck.find(transaction);
        let Some(stuck) = stuck.filter(|branch| branch.call == decision) else {
            return Ok(());
        };
        if !stuck.set_aside {
            return Err(Refusal::RetryInProgress);
        }
        match self.settle(transaction).await {
            Ok(()) | Err(SettleError::NotSetAside(_)) => Ok(()),
            Err(SettleError::Stopped(reason)) => Err(Refusal::Stopped(reason)),
        }
    }

    /// Retries, once each, the branches that failed in an earlier generation and wait for an operator. After
    /// another failure the resource manager must not be called again (R10), so this runs only at shutdown,
    /// where a failure affects no traffic.
    pub(crate) async fn retry_at_shutdown(&self) {
        // The participant has stopped, perhaps because the resource manager failed.
        if self.lifecycle.check_running().is_err() {
            return;
        }
        let mut retries = self.stuck.list_shutdown_retries();
        // A failure ends the loop, so each generation starts with a different branch, and no branch starves.
        let first = self.generation.starts() as usize % retries.len().max(1);
        retries.rotate_left(first);
        for transaction in retries {
            let Some(decision) = self.pending_decision(transaction) else {
                continue;
            };
            let tried = self
                .calls
                .try_once(transaction, decision.call, decision.redo.into_bytes());
            match tried.await {
                Some(true) => self.branches.finish_decision(transaction, None),
                Some(false) => {}
                None => return,
            }
        }
    }

    /// Records the decision of a branch as applied. Returns when the record is durable. None if the
    /// participant stops first.
    async fn record_settled(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
    ) -> Option<Result<(), StopReason>> {
        let decision = self.pending_decision(transaction);
        let settled = self.journal.settle(transaction, settlement, decision).await?;
        Some(settled.map(|synced_at| self.branches.finish_decision(transaction, synced_at)))
    }

    fn pending_decision(&self, transaction: TransactionId) -> Option<PendingDecision> {
        self.branches
            .inspect(transaction, |entry| entry?.pending_decision())
    }

    fn log_release(&self, transaction: TransactionId, release: Release) {
        tracing::warn!(participant = %self.participant, %transaction, ?release, "operator released a branch that was set aside");
    }
}
