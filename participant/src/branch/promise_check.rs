//! Asks the database of a participant with a data folder before a branch [repeats its Yes](repeats_yes). With
//! a shared journal the lookup of the message does that.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;
use unanimo_core::participant::{repeats_yes, without_promise};
use unanimo_core::{BranchInput, ParticipantId, TransactionId};

use super::Dependencies;
use super::entry::{Entry, Requester};
use super::registry::Branches;
use crate::error::Refusal;
use crate::lifecycle::{Lifecycle, spawn_tracked};
use crate::resource_manager::BindingGuard;

pub(crate) struct PromiseCheck {
    branches: Arc<Branches>,
    binding: Arc<BindingGuard>,
    participant: ParticipantId,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
}

impl PromiseCheck {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        binding: &Arc<BindingGuard>,
        dependencies: &Dependencies,
    ) -> Self {
        Self {
            branches: Arc::clone(branches),
            binding: Arc::clone(binding),
            participant: dependencies.options.name.clone(),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
        }
    }

    /// As [`Branches::step`], after the check if the input needs one.
    pub(super) fn step(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
    ) {
        let needs_check = |entry: &Entry, input: &BranchInput, _| repeats_yes(&entry.branch, input);
        if let Some((input, requester)) =
            self.branches
                .step_unless(transaction, input, requester, needs_check)
        {
            let checking = Arc::clone(self).check(transaction, input, requester);
            spawn_tracked(&self.lifecycle, &self.tasks, checking);
        }
    }

    async fn check(self: Arc<Self>, transaction: TransactionId, input: BranchInput, requester: Requester) {
        let until = requester.waits_until().unwrap_or_else(Instant::now);
        // Both are cancel-safe; the caller retries.
        let is_lost = tokio::select! {
            biased;
            () = self.lifecycle.stopping() => return requester.refuse(Refusal::ShuttingDown),
            is_lost = timeout_at(until, self.binding.is_promise_lost(transaction)) => is_lost,
        };
        // A decision that has arrived meanwhile may have ended the promise.
        let is_in_doubt =
            |entry: Option<&Entry>| entry.is_some_and(|entry| repeats_yes(&entry.branch, &input));
        match is_lost {
            Ok(Some(true)) if self.branches.inspect(transaction, is_in_doubt) => {
                let participant = &self.participant;
                tracing::warn!(%participant, %transaction, "the database has lost the promise of a branch in doubt; voting No");
                self.branches
                    .step_detached(without_promise(transaction), input, requester);
            }
            Ok(Some(_)) => {
                self.branches.step(transaction, input, requester);
                self.branches.note_waiter();
            }
            Ok(None) => requester.refuse(Refusal::ShuttingDown),
            Err(_) => requester.refuse(Refusal::StillPending),
        }
    }
}
