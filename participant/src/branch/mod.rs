//! The branches of this participant: its part of each transaction, from the first message until it is
//! forgotten.
//!
//! The rules of a branch are a state machine in the core, [`Branch`](unanimo_core::Branch), which does no IO.
//! This module is its driver. A Prepare takes this path:
//!
//! 1. [`MessageRouter`] receives the message from the server. With a shared journal, [`SharedBranches`] first
//!    finds out whether another process has the branch.
//! 2. [`Branches`], the registry, finds or creates the branch, and gives it the message as an input. The
//!    caller waits in the branch's entry.
//! 3. The state machine asks for a call of the resource manager. Its result is the next input.
//! 4. After a Yes the state machine asks for a Prepared record. Only the input that reports this record
//!    durable makes it send the vote.
//!
//! A Commit or an Abort goes the same way. The other components act when no message comes:
//! [`BranchesInDoubt`] schedules inquiries about overdue decisions, [`CommitSyncer`] makes batches of commits
//! durable, [`FinishedBranches`] moves finished branches out of memory, [`BranchRecovery`] brings promises
//! back after a restart, and [`SetAsideBranches`] carries out an operator's commands.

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
    CallSupervisor, EndedTransactions, LockWaits, PendingSync, PromiseRestorer, ResourceCalls, StuckBranches,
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
    pub(crate) lock_waits: Arc<LockWaits>,
    pub(crate) pending_sync: Arc<PendingSync>,
    pub(crate) in_doubt: Arc<BranchesInDoubt>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Tasks that a shutdown waits for.
    pub(crate) tasks: TaskTracker,
}
