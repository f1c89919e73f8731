//! The branches of this participant. [`Branches`] owns their state machines and gives them inputs. Recovery,
//! lookups in a shared journal, group commit and operators' actions are separate components on top of it.

mod describe;
mod entry;
mod finished_branches;
mod in_doubt;
mod promise_check;
mod recovery;
mod registry;
mod router;
mod settle;
mod shared;
mod sync_commits;

use std::sync::Arc;

use tokio_util::task::TaskTracker;
use unanimo_core::Generation;
use unanimo_transport::Clock;

use crate::ParticipantOptions;
use crate::journal::BranchJournal;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{
    CallSupervisor, EndedTransactions, PendingSync, PromiseRestorer, ResourceCalls, StuckBranches,
};
use crate::statistics::Counters;

pub(crate) use entry::{Acknowledgement, ReplyHandle, Requester, Waiter};
pub(crate) use finished_branches::FinishedBranches;
pub(crate) use in_doubt::BranchesInDoubt;
pub(crate) use promise_check::PromiseCheck;
pub(crate) use recovery::BranchRecovery;
pub(crate) use registry::Branches;
pub(crate) use router::{DatabaseCheck, MessageRouter};
pub(crate) use settle::SetAsideBranches;
pub(crate) use shared::SharedBranches;
pub(crate) use sync_commits::CommitSyncer;

/// Shared handles from which the components around the branches are built. Each component keeps the handles
/// that it needs.
pub(crate) struct Dependencies {
    pub(crate) options: Arc<ParticipantOptions>,
    /// The generation of this process. A shared journal has its own.
    pub(crate) generation: Generation,
    pub(crate) journal: Arc<dyn BranchJournal>,
    pub(crate) calls: Arc<ResourceCalls>,
    pub(crate) supervisor: Arc<CallSupervisor>,
    pub(crate) restorer: Arc<PromiseRestorer>,
    pub(crate) stuck: Arc<StuckBranches>,
    pub(crate) ended: Arc<EndedTransactions>,
    pub(crate) pending_sync: Arc<PendingSync>,
    pub(crate) in_doubt: Arc<BranchesInDoubt>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Tasks that a shutdown waits for.
    pub(crate) tasks: TaskTracker,
}
