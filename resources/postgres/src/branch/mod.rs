//! A branch's SQL transaction from the first operation to the vote, and the registry of this run's branches.

pub(crate) mod begin;
pub(crate) mod branches;
pub(crate) mod commit_guard;
pub(crate) mod lock_holders;
pub(crate) mod operation;
pub(crate) mod refusal;
pub(crate) mod reset;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod standby_barrier;
