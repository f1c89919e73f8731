//! The trait that a service implements, and the calls to it.
//!
//! The resource manager is the service's code, so any call may fail, panic or take long. What follows depends
//! on the stage. Before the vote the branch can still say No. After a Yes it cannot give up, so
//! [`ResourceCalls`] retries `commit` and `abort` with backoff. [`CallSupervisor`] classifies each failure,
//! and stops the participant if the storage is broken (R10). A single branch that cannot be finished does not
//! stop the others: [`StuckBranches`] lists it for an operator.
//!
//! At a start, [`BindingGuard`] checks that the database belongs to this data folder, and [`PromiseRestorer`]
//! has the resource manager take the holds of all promises again, before any new transaction could take the
//! same resources.

mod any_resource_manager;
mod api;
mod binding;
mod call_scope;
mod calls;
mod ended_transactions;
mod lock_waits;
mod pending_sync;
mod restore;
mod stuck;
mod supervisor;

pub(crate) use any_resource_manager::AnyResourceManager;
pub use api::{Durable, LockHolder, Preparation, ResourceManager, Settlement};
pub use binding::{Binding, BindingTable};
pub(crate) use binding::{BindingFile, BindingGuard};
pub(crate) use call_scope::CallScope;
pub use call_scope::{interactive_transaction, queue_deadline, unless_deadlocked};
pub(crate) use calls::{PrepareAttempt, ResourceCalls};
pub(crate) use ended_transactions::EndedTransactions;
pub(crate) use lock_waits::LockWaits;
pub(crate) use pending_sync::{PendingCommit, PendingSync};
pub(crate) use restore::PromiseRestorer;
pub use stuck::{NotSetAside, SettleError, StuckBranch, StuckCall};
pub(crate) use stuck::{Release, StuckBranches};
pub(crate) use supervisor::CallSupervisor;
