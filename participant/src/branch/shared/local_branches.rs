//! The branches of this process as a cache of the shared journal: which entries may be stale, and how a lookup updates them.

use std::sync::Arc;

use unanimo_core::participant::{is_inherited, may_contradict_peer};
use unanimo_core::{
    Branch, BranchInput, BranchPhase, Finish, PrepareRequest, SharedPromise, Timestamp, TransactionId,
};

use crate::branch::entry::{Entry, Requester};
use crate::branch::registry::Branches;
use crate::resource_manager::SharedJournalClient;

#[derive(Clone)]
pub(super) struct LocalBranches {
    branches: Arc<Branches>,
    shared: Arc<SharedJournalClient>,
}

/// The result of updating the local entry of a branch after a read of the shared journal.
#[derive(PartialEq, Eq)]
pub(super) enum Replacement {
    Done,
    /// The entry stays, because it is newer than the state read.
    Stale,
    /// The entry stays, because this process still works on the branch. The local branch may vote No although the journal has a promise.
    Unresolved,
}

impl LocalBranches {
    pub(super) fn new(branches: &Arc<Branches>, shared: &Arc<SharedJournalClient>) -> Self {
        Self {
            branches: Arc::clone(branches),
            shared: Arc::clone(shared),
        }
    }

    /// Whether the shared journal has to be read before a coordinator's message.
    pub(super) fn needs_lookup(&self, entry: &Entry, input: &BranchInput, now: Timestamp) -> bool {
        let is_vote = matches!(input, BranchInput::Prepare(_));
        match entry.branch.phase() {
            BranchPhase::Finished(Finish::Committed { .. }) => !is_vote && !self.is_synced(entry),
            BranchPhase::Prepared(_) => is_vote && self.is_outdated(entry),
            _ => may_contradict_peer(&entry.branch, input, now),
        }
    }

    /// Applies the watermark of the last lookup, because another process may have closed ids since the last heartbeat.
    pub(super) fn raise_watermark(&self) {
        self.branches.raise_watermark(self.shared.closed());
    }

    /// Caches another process's ReadOnly vote. That process has released the transaction, and a new leader may repeat the Prepare here
    /// (R6).
    pub(super) fn remember_read_only(&self, transaction: TransactionId, request: &PrepareRequest) {
        let request_hash = request.request_hash;
        let branch = Branch::finished(transaction, Finish::ReadOnly { request_hash });
        self.replace(transaction, |_| Some(Entry::new(branch, false)));
        self.branches.remember_read_only(transaction, request.deadline);
    }

    /// Caches a branch that the journal has as committed.
    pub(super) fn remember_committed(&self, branch: Branch) {
        self.replace(branch.transaction(), |_| Some(Entry::new(branch, true)));
    }

    /// Drops an outdated promise: the database has lost it, or another process has applied its decision.
    pub(super) fn forget_outdated(&self, transaction: TransactionId) {
        self.replace(transaction, |known| {
            known.filter(|known| known.branch.is_finished())
        });
    }

    /// Rolls back joined work that can never be promised. Its row locks could block the decision for another process's reservation.
    pub(super) fn release_joined_work(&self, transaction: TransactionId) {
        if self.has_branch(transaction, |branch| branch.join_deadline().is_some()) {
            self.branches
                .step(transaction, BranchInput::Superseded, Requester::Internal);
        }
    }

    /// Whether this process's work determines the answer, given that no process has promised the transaction.
    pub(super) fn answers_from_own_work(&self, transaction: TransactionId, input: &BranchInput) -> bool {
        self.has_branch(transaction, |branch| match input {
            BranchInput::Prepare(_) => is_unresolved(branch.phase()),
            // Work in any other phase ends soon, and its lock may hide a lost promise.
            _ => matches!(branch.phase(), BranchPhase::Joined { .. }),
        })
    }

    pub(super) fn has_branch(
        &self,
        transaction: TransactionId,
        condition: impl FnOnce(&Branch) -> bool,
    ) -> bool {
        self.branches.inspect(transaction, |known| {
            known.is_some_and(|known| condition(&known.branch))
        })
    }

    /// Takes over a promise of another process, unless the branch is in flight here.
    pub(super) fn adopt(&self, transaction: TransactionId, promise: SharedPromise) -> Replacement {
        self.replace(transaction, |_| {
            let mut entry = Entry::new(Branch::promised(transaction, promise.prepared), false);
            (entry.promised_at, entry.promised_to) = (Some(promise.witness), promise.identity);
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

    /// Whether a promise has to be read again before a vote. A promise of an earlier generation may be missing from the database, and an
    /// inherited one may have a decision that this process has not seen.
    fn is_outdated(&self, entry: &Entry) -> bool {
        let generation = entry.promised_at.map(|witness| witness.generation);
        generation != Some(self.shared.generation())
            || is_inherited(entry.promised_to, self.shared.identity())
    }

    /// Whether this process has synced the commit of a branch in the current generation. Otherwise the database may lack the commit.
    fn is_synced(&self, entry: &Entry) -> bool {
        entry
            .synced_at
            .is_some_and(|witness| witness.generation == self.shared.generation())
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
