//! Applies the results of lookups to the branches of this process. [`CachedBranch`] decides which of them may
//! be replaced.

use std::sync::Arc;

use unanimo_core::participant::{CachedBranch, JournaledBranch, Replacement, is_superseded};
use unanimo_core::{Branch, BranchInput, Finish, PrepareRequest, SharedPromise, Timestamp, TransactionId};

use crate::branch::entry::{Entry, Requester};
use crate::branch::registry::Branches;
use crate::journal::SharedJournalClient;

#[derive(Clone)]
pub(super) struct LocalBranches {
    branches: Arc<Branches>,
    shared: Arc<SharedJournalClient>,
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
        self.cached(entry).needs_lookup(input, now)
    }

    /// See [`CachedBranch::expects_promise`].
    pub(super) fn expects_promise(&self, transaction: TransactionId, input: &BranchInput) -> bool {
        self.branches.inspect(transaction, |known| {
            known.is_some_and(|known| self.cached(known).expects_promise(input))
        })
    }

    /// Applies the watermark of the last lookup, because another process may have closed ids since the last
    /// heartbeat.
    pub(super) fn raise_watermark(&self) {
        self.branches.raise_watermark(self.shared.closed());
    }

    /// Caches another process's ReadOnly vote. That process has released the transaction, and a new leader
    /// may repeat the Prepare here (R6).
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

    /// Rolls back joined work that can never be promised.
    pub(super) fn release_superseded(&self, transaction: TransactionId, found: &JournaledBranch) {
        if self.has_branch(transaction, |branch| is_superseded(branch, found)) {
            self.branches
                .step(transaction, BranchInput::Superseded, Requester::Internal);
        }
    }

    /// A copy of the branch in memory.
    pub(super) fn branch(&self, transaction: TransactionId) -> Branch {
        self.branches.inspect(transaction, |known| {
            known.map_or(Branch::unknown(transaction), |known| known.branch.clone())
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
            Some(self.cached(known).replacement()).filter(|found| *found != Replacement::Allowed)
        };
        let vetoed = self.branches.replace(transaction, veto, with);
        vetoed.unwrap_or(Replacement::Allowed)
    }

    fn cached<'a>(&self, entry: &'a Entry) -> CachedBranch<'a> {
        CachedBranch {
            branch: &entry.branch,
            promised_in: entry.promised_at.map(|witness| witness.generation),
            promised_to: entry.promised_to,
            synced_in: entry.synced_at.map(|witness| witness.generation),
            generation: self.shared.generation(),
            identity: self.shared.identity(),
        }
    }
}
