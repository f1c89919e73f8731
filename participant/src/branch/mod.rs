//! The branches of this participant. [`Branches`] owns their state machines and gives them inputs. Recovery,
//! lookups in a shared journal, group commit and operators' actions are separate components on top of it.

mod dependencies;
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

pub(crate) use dependencies::Dependencies;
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
