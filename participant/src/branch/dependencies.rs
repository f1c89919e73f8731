//! Shared handles from which the components around the branches are built. Each component keeps the handles
//! that it needs.

use std::sync::Arc;

use tokio_util::task::TaskTracker;
use unanimo_core::Generation;
use unanimo_transport::Clock;

use super::in_doubt::BranchesInDoubt;
use crate::ParticipantOptions;
use crate::journal::Journal;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{
    CallSupervisor, EndedTransactions, HoldRestorer, PendingSync, ResourceCalls, StuckBranches,
};
use crate::statistics::Counters;

pub(crate) struct Dependencies {
    pub(crate) options: Arc<ParticipantOptions>,
    /// The generation of this process. A shared journal has its own.
    pub(crate) generation: Generation,
    pub(crate) journal: Arc<dyn Journal>,
    pub(crate) calls: Arc<ResourceCalls>,
    pub(crate) supervisor: Arc<CallSupervisor>,
    pub(crate) restorer: Arc<HoldRestorer>,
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
