//! Branches of a participant with a shared journal. Another process may have promised or committed such a branch, or may be working on it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::TaskTracker;
use unanimo_core::participant::{Backoff, may_contradict_peer, shared_commit_witness};
use unanimo_core::table::Witness;
use unanimo_core::{
    Branch, BranchInput, BranchPhase, Finish, ParticipantId, Prepared, RequestHash, Timestamp, TransactionId,
    Vote,
};
use unanimo_proto::PrepareVote;
use unanimo_trace::Span;

use super::dependencies::Dependencies;
use super::entry::{Acknowledgement, Entry, Requester};
use super::registry::Branches;
use crate::error::Refusal;
use crate::lifecycle::{Lifecycle, spawn_tracked};
use crate::peers::PeerAnswer;
use crate::resource_manager::{
    CallSupervisor, JournaledBranch, MAX_POLL_BACKOFF, POLL_INTERVAL, Release, ResourceCalls, SharedCalls,
    StuckBranches, StuckCall,
};

/// Maximum concurrent lookups for messages.
const MAX_LOOKUPS: usize = 32;

/// Load shedding: maximum wait of a message for its lookup to start. Well below the coordinator's call timeout, because in a longer queue
/// every answer would come too late, and the retries would keep the queue full.
const LOOKUP_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// The branches of a participant whose processes share a journal.
pub(crate) struct SharedBranches {
    branches: Arc<Branches>,
    shared: Arc<SharedCalls>,
    calls: Arc<ResourceCalls>,
    supervisor: Arc<CallSupervisor>,
    stuck: Arc<StuckBranches>,
    participant: ParticipantId,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
    lookups: Semaphore,
}

/// What became of the local entry of a branch after a read of the shared journal.
#[derive(PartialEq, Eq)]
enum Replacement {
    Done,
    /// The entry stays, because it is newer than the state read.
    Stale,
    /// The entry stays, because this process still works on the branch. The local branch may vote No although the journal has a promise.
    Unresolved,
}

/// Where a message gets its answer after a read of the shared journal.
enum AnswerSource {
    LocalBranch,
    /// The process that works on the branch has voted.
    Peer(PrepareVote),
    /// The journal has the commit, and a sync with this witness covers it.
    Journal(Witness),
    /// The transaction is closed, so the journal has forgotten its commit.
    Watermark,
    /// The journal has the commit of this request, which determines the vote.
    CommittedRequest(RequestHash),
}

impl SharedBranches {
    /// None for a participant with a data folder.
    pub(crate) fn new(branches: &Arc<Branches>, dependencies: &Dependencies) -> Option<Self> {
        Some(Self {
            shared: dependencies.calls.shared().cloned()?,
            branches: Arc::clone(branches),
            calls: Arc::clone(&dependencies.calls),
            supervisor: Arc::clone(&dependencies.supervisor),
            stuck: Arc::clone(&dependencies.stuck),
            participant: dependencies.options.name.clone(),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
            lookups: Semaphore::new(MAX_LOOKUPS),
        })
    }

    /// The calls of the shared journal.
    pub(crate) fn journal_calls(&self) -> Arc<SharedCalls> {
        Arc::clone(&self.shared)
    }

    /// As [`Branches::step`], after a lookup in the shared journal if the local state may be stale.
    pub(super) fn step(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
    ) {
        let needs_lookup = |entry: &Entry, input: &BranchInput, now| self.needs_lookup(entry, input, now);
        if let Some((input, requester)) =
            self.branches
                .step_unless(transaction, input, requester, needs_lookup)
        {
            self.look_up(transaction, input, requester);
        }
    }

    /// Whether the shared journal has to be read before a coordinator's message.
    fn needs_lookup(&self, entry: &Entry, input: &BranchInput, now: Timestamp) -> bool {
        let is_vote = matches!(input, BranchInput::Prepare(_));
        match entry.branch.phase() {
            BranchPhase::Finished(Finish::Committed { .. }) => !is_vote && !self.is_synced(entry),
            BranchPhase::Prepared(_) => is_vote && self.is_outdated(entry),
            _ => may_contradict_peer(&entry.branch, input, now),
        }
    }

    /// Reads the shared journal, and then gives the input to the branch, or forwards the input to the process that works on the branch.
    fn look_up(self: &Arc<Self>, transaction: TransactionId, input: BranchInput, requester: Requester) {
        let (this, span) = (Arc::clone(self), Span::current());
        spawn_tracked(&self.lifecycle, &self.tasks, async move {
            let until = requester.waits_until().unwrap_or_else(Instant::now);
            let asking = async {
                let permit = this.admit_lookup().await?;
                Ok(this.ask_journal_or_peer(transaction, &input, permit).await)
            };
            // Both are cancel-safe; the caller retries.
            let asked = tokio::select! {
                biased;
                reason = this.lifecycle.stopped() => Err(Refusal::Stopped(reason)),
                asked = timeout_at(until, asking) => asked.unwrap_or(Err(Refusal::StillPending)),
            };
            match asked {
                Ok(Some(AnswerSource::Peer(vote))) => {
                    // The voting process has released the transaction. This process caches the vote, because a new leader may repeat the
                    // Prepare here (R6).
                    if let (Vote::ReadOnly, BranchInput::Prepare(request)) = (&vote.vote, &input) {
                        let request_hash = request.request_hash;
                        let branch = Branch::finished(transaction, Finish::ReadOnly { request_hash });
                        this.replace(transaction, |_| Some(Entry::new(branch, false)));
                        this.branches.remember_read_only(transaction, request.deadline);
                    }
                    _ = requester.answer_vote(Ok(vote));
                }
                Ok(Some(AnswerSource::Journal(witness))) => {
                    let synced_at = Some(witness);
                    requester.answer_acknowledged(Acknowledgement { synced_at });
                }
                Ok(Some(AnswerSource::Watermark)) => {
                    this.branches
                        .step_detached(Branch::unknown(transaction), input, requester);
                }
                Ok(Some(AnswerSource::CommittedRequest(request_hash))) => {
                    let branch = Branch::finished(transaction, Finish::Committed { request_hash });
                    this.branches.step_detached(branch, input, requester);
                }
                Ok(Some(AnswerSource::LocalBranch)) => {
                    span.enter(|| this.branches.step(transaction, input, requester));
                    this.branches.note_waiter();
                }
                Ok(None) => requester.refuse(Refusal::ShuttingDown),
                Err(refused) => requester.refuse(refused),
            }
        });
    }

    async fn admit_lookup(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let acquired = timeout(LOOKUP_QUEUE_TIMEOUT, self.lookups.acquire()).await;
        acquired.ok().and_then(Result::ok).ok_or(Refusal::Overloaded {
            what: "lookups in the shared journal are running",
            limit: MAX_LOOKUPS,
        })
    }

    /// Finds the source of the answer to an input. Releases the permit before it waits for an operation, which may itself wait for the
    /// decision in a queued message. None if the participant stops.
    async fn ask_journal_or_peer(
        &self,
        transaction: TransactionId,
        input: &BranchInput,
        permit: SemaphorePermit<'_>,
    ) -> Option<AnswerSource> {
        let mut permit = Some(permit);
        let shared = &*self.shared;
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            let generation = shared.generation();
            let found = self.calls.find(shared, transaction).await?;
            // Another process may have closed the transaction since the last heartbeat.
            self.branches.raise_watermark(shared.closed());
            if found.precludes_promise() {
                self.release_joined_work(transaction);
            }
            match found {
                JournaledBranch::Held { .. } if self.answers_from_own_work(transaction, input) => {
                    return Some(AnswerSource::LocalBranch);
                }
                JournaledBranch::Unreadable => {
                    permit.take();
                    self.supervisor.wait(POLL_INTERVAL).await?;
                }
                JournaledBranch::Held { by } => {
                    permit.take();
                    let is_own = by.is_none();
                    let peer_answer = match by {
                        Some(address) => {
                            self.calls
                                .forward_to_holder(shared, &address, transaction, input)
                                .await
                        }
                        None => None,
                    };
                    // The local branch also needs the Abort: to end its operation, or to refuse a late Prepare (R4).
                    let can_abort_locally = peer_answer.is_some()
                        || (is_own && self.has_branch(transaction, Branch::is_in_flight));
                    if matches!(input, BranchInput::Abort) && can_abort_locally {
                        return Some(AnswerSource::LocalBranch);
                    }
                    if let Some(PeerAnswer::Voted(vote)) = peer_answer {
                        return Some(AnswerSource::Peer(vote));
                    }
                    // The holder is this process, or has not answered. A dead holder keeps its lock until the database ends its session.
                    self.supervisor.wait(POLL_INTERVAL).await?;
                }
                // The local entry cannot vote: another message may evict it, or begin a branch, before this one reaches it.
                JournaledBranch::Committed { request_hash } if matches!(input, BranchInput::Prepare(_)) => {
                    self.forget_outdated(transaction);
                    return Some(AnswerSource::CommittedRequest(request_hash));
                }
                JournaledBranch::Committed { request_hash } => {
                    if let BranchInput::Commit { request_hash: asked } = input {
                        // The committing process may have died before it synced the commit.
                        let synced = self.calls.sync_shared(shared).await?;
                        let Some(witness) = shared_commit_witness(generation, synced) else {
                            self.supervisor.wait(POLL_INTERVAL).await?;
                            continue;
                        };
                        // Answered here and not by the branch, because this process may be running the operation again.
                        if *asked == request_hash {
                            return Some(AnswerSource::Journal(witness));
                        }
                    }
                    let branch = Branch::finished(transaction, Finish::Committed { request_hash });
                    self.replace(transaction, |_| Some(Entry::new(branch, true)));
                    return Some(AnswerSource::LocalBranch);
                }
                JournaledBranch::Unprepared { .. } if !matches!(input, BranchInput::Commit { .. }) => {
                    self.forget_outdated(transaction);
                    return Some(AnswerSource::LocalBranch);
                }
                // The transaction was committed and forgotten (R7). Repeated work here would refuse the Commit as a violation.
                JournaledBranch::Closed if matches!(input, BranchInput::Commit { .. }) => {
                    return Some(AnswerSource::Watermark);
                }
                JournaledBranch::Nothing | JournaledBranch::Closed => {
                    self.forget_outdated(transaction);
                    return Some(AnswerSource::LocalBranch);
                }
                // The coordinator commits only after a Yes, so `Unprepared` here means a lost promise. The resource manager reports the
                // loss, and an operator has to intervene.
                JournaledBranch::Promised { promise, witness }
                | JournaledBranch::Unprepared { promise, witness } => {
                    if self.adopt(transaction, promise, witness) != Replacement::Unresolved {
                        return Some(AnswerSource::LocalBranch);
                    }
                    permit.take();
                    // The branch can take over the promise once this process's call to the resource manager has returned.
                    self.supervisor.wait(backoff.next_delay()).await?;
                }
            }
        }
    }

    /// Drops an outdated promise: the database has lost it, or another process has applied its decision.
    fn forget_outdated(&self, transaction: TransactionId) {
        self.replace(transaction, |known| {
            known.filter(|known| known.branch.is_finished())
        });
    }

    /// Rolls back joined work that can never be promised. Its row locks could block the decision for another process's reservation.
    fn release_joined_work(&self, transaction: TransactionId) {
        if self.has_branch(transaction, |branch| branch.join_deadline().is_some()) {
            self.branches
                .step(transaction, BranchInput::DeadlinePassed, Requester::Internal);
        }
    }

    /// Whether this process's work determines the answer, given that no process has promised the transaction.
    fn answers_from_own_work(&self, transaction: TransactionId, input: &BranchInput) -> bool {
        self.has_branch(transaction, |branch| match input {
            BranchInput::Prepare(_) => is_unresolved(branch.phase()),
            // Other work ends soon, and its lock may hide a lost promise.
            _ => matches!(branch.phase(), BranchPhase::Joined { .. }),
        })
    }

    fn has_branch(&self, transaction: TransactionId, condition: impl FnOnce(&Branch) -> bool) -> bool {
        self.branches.inspect(transaction, |known| {
            known.is_some_and(|known| condition(&known.branch))
        })
    }

    /// Takes over a promise of another process, unless the branch is in flight here.
    fn adopt(&self, transaction: TransactionId, promise: Prepared, witness: Witness) -> Replacement {
        self.replace(transaction, |_| {
            let mut entry = Entry::new(Branch::promised(transaction, promise), false);
            entry.promised_at = Some(witness);
            Some(entry)
        })
    }

    /// Replaces the local entry of a branch, unless the entry is newer than the state read from the journal.
    fn replace(
        &self,
        transaction: TransactionId,
        with: impl FnOnce(Option<Entry>) -> Option<Entry>,
    ) -> Replacement {
        let veto = |known: &Entry| {
            (!self.is_hint(known)).then(|| match is_unresolved(known.branch.phase()) {
                true => Replacement::Unresolved,
                false => Replacement::Stale,
            })
        };
        let vetoed = self.branches.replace(transaction, veto, with);
        vetoed.unwrap_or(Replacement::Done)
    }

    /// Whether the local entry is only a hint, because the shared journal may have a newer state.
    fn is_hint(&self, entry: &Entry) -> bool {
        match entry.branch.phase() {
            BranchPhase::Unknown => true,
            BranchPhase::Finished(Finish::Committed { .. }) => !self.is_synced(entry),
            BranchPhase::Finished(_) => true,
            BranchPhase::Prepared(_) => self.is_outdated(entry),
            _ => false,
        }
    }

    /// Whether a promise has to be read again before a vote. A promise of an earlier generation may be missing from the database, and a
    /// promise from before a [cluster restore](Branches::mark_promises_outdated) may already have a decision that this process has not
    /// seen.
    fn is_outdated(&self, entry: &Entry) -> bool {
        let generation = entry.promised_at.map(|witness| witness.generation);
        generation != Some(self.shared.generation())
    }

    /// Whether this process has synced the commit of a branch in the current generation. Otherwise the database may lack the commit.
    fn is_synced(&self, entry: &Entry) -> bool {
        entry
            .synced_at
            .is_some_and(|witness| witness.generation == self.shared.generation())
    }

    /// Takes over promises whose process may have died, and decisions that were settled elsewhere. None if the participant stops.
    pub(crate) async fn adopt_open_promises(&self) -> Option<()> {
        // While the database is unavailable there is nothing to take over.
        let open = async { self.shared.journal.open_promises().await };
        let open = self.supervisor.try_once("all", "open_promises", open).await?;
        for transaction in open.unwrap_or_default() {
            if self.has_branch(transaction, Branch::is_in_flight) {
                continue;
            }
            // Retries a failed lookup only in the next round, because the lookup may keep failing until a later promise in this list has
            // ended.
            if let Some(JournaledBranch::Promised { promise, witness }) =
                self.calls.try_find(&self.shared, transaction).await?
                && self.adopt(transaction, promise, witness) == Replacement::Done
            {
                tracing::info!(%transaction, participant = %self.participant, "took over a promise in doubt");
            }
        }
        self.retry_settled().await
    }

    /// Retries the decisions that are set aside here, and that an operator has settled at another process. None if the participant stops.
    async fn retry_settled(&self) -> Option<()> {
        for branch in self.stuck.list().into_iter().filter(|branch| branch.set_aside) {
            let found = self.calls.try_find(&self.shared, branch.transaction).await?;
            if let (StuckCall::Commit, Some(JournaledBranch::Committed { .. }))
            | (StuckCall::Abort, Some(JournaledBranch::Nothing | JournaledBranch::Closed)) =
                (branch.call, found)
            {
                // Ignores the error, because an operator may already have released the branch in this process.
                let _ = self.stuck.release(branch.transaction, Release::Retry);
            }
        }
        Some(())
    }
}

/// Whether this process works on a branch that it has not promised. Once the work has ended, the branch can take over a promise.
fn is_unresolved(phase: &BranchPhase) -> bool {
    matches!(
        phase,
        BranchPhase::Joining { .. }
            | BranchPhase::Joined { .. }
            | BranchPhase::Interrupted { .. }
            | BranchPhase::Preparing(_)
            | BranchPhase::Aborting { .. }
    )
}
