//! The trait that a service implements, and the calls to it: retries, group commit, and branches that cannot
//! be finished.

mod any_resource_manager;
mod api;
mod binding;
mod branch_deadline;
mod calls;
mod ended_transactions;
mod pending_sync;
mod restore;
mod stuck;
mod supervisor;

pub(crate) use any_resource_manager::AnyResourceManager;
pub use api::{Durable, LockHolder, Preparation, ResourceManager, Settlement};
pub use binding::{Binding, BindingTable};
pub(crate) use binding::{BindingFile, BindingGuard};
pub use branch_deadline::queue_deadline;
pub(crate) use branch_deadline::with_branch_deadline;
pub(crate) use calls::{PrepareAttempt, ResourceCalls};
pub(crate) use ended_transactions::EndedTransactions;
pub(crate) use pending_sync::{PendingCommit, PendingSync};
pub(crate) use restore::PromiseRestorer;
pub use stuck::{NotSetAside, SettleError, StuckBranch, StuckCall};
pub(crate) use stuck::{Release, StuckBranches};
pub(crate) use supervisor::{CallSupervisor, truncate_reason};
