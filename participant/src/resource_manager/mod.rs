//! The trait that a service implements, and the calls to it: retries, group commit, and branches that cannot be finished.

mod any_resource_manager;
mod api;
mod ended;
mod failure_log;
mod lock_holders;
mod missing_holds;
mod pending_sync;
mod restore;
mod retry;
mod shared;
mod shared_calls;
mod stuck;

pub(crate) use any_resource_manager::AnyResourceManager;
pub use api::{Durable, LockHolder, Preparation, ResourceManager};
pub(crate) use ended::EndedTransactions;
pub(crate) use failure_log::FailureLog;
pub(crate) use pending_sync::PendingSync;
pub(crate) use retry::ResourceCalls;
pub(crate) use shared::{JournaledBranch, POLL_INTERVAL};
pub(crate) use shared_calls::SharedCalls;
pub use stuck::{NotSetAside, SettleError, StuckBranch, StuckCall};
pub(crate) use stuck::{Release, StuckBranches};
