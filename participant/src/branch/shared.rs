//! Branches of a participant with a shared journal. Another process may have promised or committed such a
//! branch, or may be working on it.

mod local_branches;
mod lookups;

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;
use unanimo_core::participant::{JournaledBranch, Replacement};
use unanimo_core::{Branch, BranchInput, ParticipantId, TransactionId, Vote};
use unanimo_trace::Span;

use self::local_branches::LocalBranches;
use self::lookups::{AnswerSource, Lookups};
use super::Dependencies;
use super::entry::{Acknowledgement, Entry, Requester};
use super::registry::Branches;
use crate::database::tickets::DecisionNotices;
use crate::error::Refusal;
use crate::journal::{DatabaseJournal, SharedJournalClient};
use crate::lifecycle::{Lifecycle, spawn_tracked};
use crate::resource_manager::{CallSupervisor, Release, StuckBranches, StuckCall};

/// The branches of a participant whose processes share a journal.
pub(crate) struct SharedBranches {
    branches: Arc<Branches>,
    shared: Arc<SharedJournalClient>,
    journal: Arc<DatabaseJournal>,
    supervisor: Arc<CallSupervisor>,
    stuck: Arc<StuckBranches>,
    participant: ParticipantId,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
    local: LocalBranches,
    lookups: Lookups,
    decision_notices: Option<DecisionNotices>,
}

impl SharedBranches {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        journal: &Arc<DatabaseJournal>,
        dependencies: &Dependencies,
    ) -> Self {
        let shared = journal.client();
        let local = LocalBranches::new(branches, shared);
        Self {
            shared: Arc::clone(shared),
            branches: Arc::clone(branches),
            journal: Arc::clone(journal),
            supervisor: Arc::clone(&dependencies.supervisor),
            stuck: Arc::clone(&dependencies.stuck),
            participant: dependencies.options.name.clone(),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
            lookups: Lookups::new(local.clone(), journal, dependencies),
            local,
            decision_notices: dependencies.options.decision_notices.clone(),
        }
    }

    pub(crate) fn journal_client(&self) -> Arc<SharedJournalClient> {
        Arc::clone(&self.shared)
    }

    /// As [`Branches::step`], after a lookup in the shared journal if the local state may be stale.
    pub(super) fn step(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
    ) {
        if let (Some(notices), BranchInput::Abort) = (&self.decision_notices, &input) {
            notices.add(transaction);
        }
        let needs_lookup =
            |entry: &Entry, input: &BranchInput, now| self.local.needs_lookup(entry, input, now);
        if let Some((input, requester)) =
            self.branches
                .step_unless(transaction, input, requester, needs_lookup)
        {
            self.look_up(transaction, input, requester);
        }
    }

    /// Reads the shared journal, and then gives the input to the branch, or forwards the input to the process
    /// that works on the branch.
    fn look_up(self: &Arc<Self>, transaction: TransactionId, input: BranchInput, requester: Requester) {
        let (this, span, identity) = (Arc::clone(self), Span::current(), self.shared.identity());
        spawn_tracked(&self.lifecycle, &self.tasks, async move {
            let until = requester.waits_until().unwrap_or_else(Instant::now);
            // All are cancel-safe; the caller retries.
            let found = tokio::select! {
                biased;
                reason = this.lifecycle.stopped() => Err(Refusal::Stopped(reason)),
                found = timeout_at(until, this.lookups.find_source(transaction, &input)) => found.unwrap_or(Err(Refusal::StillPending)),
                () = this.shared.grace_period_ended(&this.lifecycle) => Err(Refusal::ShuttingDown),
            };
            match found {
                Ok(AnswerSource::Peer(vote)) => {
                    if let (Vote::ReadOnly, BranchInput::Prepare(request)) = (&vote.vote, &input) {
                        this.local.remember_read_only(transaction, request);
                    }
                    _ = requester.answer_vote(Ok(vote));
                }
                Ok(AnswerSource::BranchJournal(witness)) => {
                    let synced_at = Some(witness);
                    requester.answer_acknowledged(Acknowledgement { synced_at });
                }
                Ok(AnswerSource::Detached(branch)) => this.branches.step_detached(branch, input, requester),
                Ok(AnswerSource::LocalBranch) => {
                    let is_replaced = || this.shared.is_replaced(identity);
                    span.enter(|| {
                        this.branches
                            .step_unless_replaced(transaction, input, requester, is_replaced)
                    });
                    this.branches.note_waiter();
                }
                Err(refused) => requester.refuse(refused),
            }
        });
    }

    /// Takes over promises whose process may have died, and decisions that were settled at another process.
    /// None if the participant stops.
    pub(crate) async fn adopt_open_promises(&self) -> Option<()> {
        // While the database is unavailable, this process cannot take over any promise.
        let open = async { self.shared.journal.open_promises().await };
        let open = self.supervisor.try_once("all", "open_promises", open).await?;
        for transaction in open.unwrap_or_default() {
            // A draining process takes over no promise, because the drain waits for all branches of this
            // process.
            if self.lifecycle.is_draining() || self.local.has_branch(transaction, Branch::is_in_flight) {
                continue;
            }
            // Retries a failed lookup only in the next round, because the lookup may keep failing until a
            // later promise in this list has ended.
            if let Some(JournaledBranch::Promised(promise)) = self.journal.try_find(transaction).await?
                && self.local.adopt(transaction, promise) == Replacement::Allowed
            {
                tracing::info!(%transaction, participant = %self.participant, "took over a promise in doubt");
            }
        }
        self.retry_settled().await
    }

    /// Retries the decisions that are set aside here, and that an operator has settled at another process.
    /// None if the participant stops.
    async fn retry_settled(&self) -> Option<()> {
        for branch in self.stuck.list().into_iter().filter(|branch| branch.set_aside) {
            let found = self.journal.try_find(branch.transaction).await?;
            let is_settled = found.is_some_and(|found| match branch.call {
                StuckCall::Commit => found.shows_commit(),
                StuckCall::Abort => found.shows_abort(),
                StuckCall::Restore => false,
            });
            if is_settled {
                // Ignores the error, because an operator may already have released the branch in this
                // process.
                let _ = self.stuck.release(branch.transaction, Release::Retry);
            }
        }
        Some(())
    }
}
