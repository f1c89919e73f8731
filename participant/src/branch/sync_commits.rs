//! Group commit for resource managers that answer [`Durable::AfterSync`](crate::Durable::AfterSync).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use unanimo_core::participant::shared_commit_witness;

use super::Dependencies;
use super::registry::Branches;
use crate::journal::BranchJournal;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{PendingSync, ResourceCalls};

pub(crate) struct CommitSyncer {
    branches: Arc<Branches>,
    calls: Arc<ResourceCalls>,
    pending: Arc<PendingSync>,
    linger: Duration,
    journal: Arc<dyn BranchJournal>,
    lifecycle: Arc<Lifecycle>,
}

impl CommitSyncer {
    pub(crate) fn new(branches: &Arc<Branches>, dependencies: &Dependencies) -> Self {
        Self {
            branches: Arc::clone(branches),
            calls: Arc::clone(&dependencies.calls),
            pending: Arc::clone(&dependencies.pending_sync),
            linger: dependencies.options.sync_after,
            journal: Arc::clone(&dependencies.journal),
            lifecycle: Arc::clone(&dependencies.lifecycle),
        }
    }

    /// Syncs commits in batches until the participant stops. The shutdown syncs the last ones.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            // All are cancel-safe.
            tokio::select! {
                biased;
                () = self.lifecycle.stopping() => return,
                () = self.pending.begin_batch() => {}
            }
            tokio::select! {
                biased;
                () = self.lifecycle.stopping() => return,
                () = self.pending.fill_batch() => {}
                () = sleep(self.linger) => {}
            }
            // Dropping a call of the resource manager has the effect of a crash.
            tokio::select! {
                biased;
                _ = self.lifecycle.stopped() => return,
                () = self.sync() => {}
            }
        }
    }

    /// Syncs all commits of the resource manager so far, and steps their branches. On return all of them have
    /// been stepped or are being committed again, unless the participant stops.
    pub(crate) async fn sync(&self) {
        let _guard = self.pending.begin_sync().await;
        // A forced write that has failed must not be repeated, because it could report success without the
        // lost data (R10).
        if self.lifecycle.check_running().is_err() {
            return;
        }
        // The batch is taken first, because `sync` does not cover later commits.
        let commits = self.pending.take();
        if commits.is_empty() {
            return;
        }
        let Some(synced) = self.journal.sync().await else {
            return;
        };
        for commit in commits {
            match synced.map(|synced| shared_commit_witness(commit.generation, synced)) {
                _ if self.calls.is_unsynced(commit.transaction) => {
                    self.branches.repeat_commit(commit.transaction)
                }
                Some(None) => self.branches.repeat_commit(commit.transaction),
                synced_at => self
                    .branches
                    .finish_decision(commit.transaction, synced_at.flatten()),
            }
        }
    }
}
