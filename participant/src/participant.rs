//! The handle of a participant, and the state that its parts share.

mod assemble;
mod join;
mod ready;
mod recover;
mod start;
mod stop;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use unanimo_client::Client;
use unanimo_core::participant::RecoveredBranch;
use unanimo_core::{Generation, Position, TransactionId};
use unanimo_journal::RunningWriter;
use unanimo_proto::identity::IdentityHeader;
use unanimo_trace::LogLimiter;
use unanimo_transport::{Clock, Credentials};

use crate::backoff::Jitter;
use crate::branch::{
    BranchRecovery, Branches, BranchesInDoubt, CommitSyncer, MessageRouter, SetAsideBranches, SharedBranches,
};
use crate::heartbeats::Heartbeats;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{
    BindingGuard, CallSupervisor, EndedTransactions, NotSetAside, SettleError, StuckBranch, StuckBranches,
};
use crate::statistics::Counters;
use crate::storage::Store;
use crate::write_probe::WriteProbe;
use crate::{DiskExecutor, ParticipantOptions, StartError, Statistics};

/// A running participant. Clones are cheap and refer to the same participant.
///
/// It stops on [`shutdown`](Self::shutdown), or after a fatal failure: see [`stopped`](Self::stopped).
/// Dropping all clones does not stop it. A killed process loses no prepared branch; `shutdown` is for a
/// graceful stop.
#[derive(Clone)]
pub struct Participant {
    inner: Arc<Inner>,
}

struct Inner {
    options: Arc<ParticipantOptions>,
    generation: Generation,
    backend: Backend,
    supervisor: Arc<CallSupervisor>,
    stuck: Arc<StuckBranches>,
    ended_transactions: Arc<EndedTransactions>,
    branches: Arc<Branches>,
    router: Arc<MessageRouter>,
    write_probe: Arc<WriteProbe>,
    set_aside: SetAsideBranches,
    commit_syncer: Arc<CommitSyncer>,
    in_doubt: Arc<BranchesInDoubt>,
    bad_context_log: LogLimiter,
    lifecycle: Arc<Lifecycle>,
    counters: Arc<Counters>,
    jitter: Arc<Jitter>,
    clock: Arc<dyn Clock>,
    client: Client,
    /// Identity of the cluster that this participant belongs to.
    identity: IdentityHeader,
    tasks: TaskTracker,
    /// Prepared branches of earlier generations. Taken by recovery.
    promises: Mutex<Option<Vec<RecoveredBranch>>>,
    /// True once recovery has succeeded.
    recovered: watch::Sender<bool>,
    /// The error of a failed recovery. Taken by the first caller that reports it.
    recovery_error: Mutex<Option<StartError>>,
    /// True once the shutdown has begun.
    is_ending: AtomicBool,
    /// True once the shutdown is complete.
    ended: watch::Sender<bool>,
}

/// The components that exist for only one kind of [journal](crate::journal).
enum Backend {
    Folder(FolderBackend),
    Database(DatabaseBackend),
}

struct FolderBackend {
    store: Arc<Store>,
    /// Taken by the shutdown.
    writer: Mutex<Option<RunningWriter>>,
    disk_executor: DiskExecutor,
    registration_position: Position,
    recovery: Arc<BranchRecovery>,
    /// None unless the resource manager has a database.
    binding: Option<Arc<BindingGuard>>,
}

struct DatabaseBackend {
    branches: Arc<SharedBranches>,
    heartbeats: Arc<Heartbeats>,
}

impl Participant {
    /// The generation of this participant: the number of its starts, including this one, and random bits that
    /// distinguish this start from one on a copy of its data.
    pub fn generation(&self) -> Generation {
        self.inner.generation
    }

    /// Counters since the participant's start, and the current values of gauges.
    pub fn statistics(&self) -> Statistics {
        let (inner, counters) = (&self.inner, &self.inner.counters);
        let (in_doubt, oldest) = inner.in_doubt.count_and_oldest();
        Statistics {
            in_flight: inner.branches.in_flight(),
            in_doubt,
            oldest_in_doubt: oldest.map(|since| inner.clock.now().since(since)),
            recovered_in_doubt: counters.recovered_in_doubt.get(),
            voted_yes: counters.voted_yes.get(),
            voted_read_only: counters.voted_read_only.get(),
            voted_no: counters.voted_no.get(),
            committed: counters.committed.get(),
            aborted: counters.aborted.get(),
            inquiries: counters.inquiries.get(),
            inquiry_calls: counters.inquiry_calls.get(),
            inquiries_refused: counters.inquiries_refused.get(),
            joined: counters.joined.get(),
            joins_refused: counters.joins_refused.get(),
            joins_expired: counters.joins_expired.get(),
            bad_contexts: counters.bad_contexts.get(),
            duplicates: counters.duplicates.get(),
            violations: counters.violations.get(),
            expired: counters.expired.get(),
            watermarks_ignored: counters.watermarks_ignored.get(),
            overloads: counters.overloads.get(),
            resource_manager_errors: counters.resource_manager_errors.get(),
            journal_damages: counters.journal_damages.get(),
            registered: inner.lifecycle.is_registered(),
            in_doubt_times: counters.in_doubt_times(),
        }
    }

    pub(crate) fn options(&self) -> &Arc<ParticipantOptions> {
        &self.inner.options
    }

    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        self.inner.options.credentials.as_ref()
    }

    pub(crate) fn router(&self) -> &Arc<MessageRouter> {
        &self.inner.router
    }

    pub(crate) fn write_probe(&self) -> &Arc<WriteProbe> {
        &self.inner.write_probe
    }

    pub(crate) fn lifecycle(&self) -> &Arc<Lifecycle> {
        &self.inner.lifecycle
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.inner.counters
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.inner.clock
    }

    /// Identity of the cluster that this participant belongs to.
    pub(crate) fn identity(&self) -> &IdentityHeader {
        &self.inner.identity
    }

    /// Branches that the resource manager cannot finish. Any entry is an alarm; `docs/operations/runbook.md`,
    /// "Branches changed by hand", has the remedy.
    pub fn stuck_branches(&self) -> Vec<StuckBranch> {
        self.inner.stuck.list()
    }

    /// Retries a branch that was [set aside](StuckBranch::set_aside), after its data has been repaired.
    ///
    /// # Errors
    ///
    /// [`NotSetAside`]; nothing was done.
    pub fn retry_branch(&self, transaction: TransactionId) -> Result<(), NotSetAside> {
        self.inner.set_aside.retry(transaction)
    }

    /// Records the decision of a branch that was [set aside](StuckBranch::set_aside) as applied, and
    /// acknowledges it. The resource manager gets [`settle`](crate::ResourceManager::settle) instead of
    /// `commit` or `abort`. Before calling this, apply the decision in [`StuckBranch::call`] by hand and make
    /// it durable: the participant and the cluster rely on that. Returns when the record is on disk; dropping
    /// the future does not undo the settlement.
    ///
    /// # Errors
    ///
    /// [`SettleError::NotSetAside`] if nothing was done, and [`SettleError::Stopped`] if the participant has
    /// stopped.
    pub async fn settle_branch(&self, transaction: TransactionId) -> Result<(), SettleError> {
        self.inner.set_aside.settle(transaction).await
    }
}
