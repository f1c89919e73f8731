//! The transactions that this node runs as the leader, one task each.

mod new_run;
mod start;
mod task;

pub(crate) use new_run::NewTransaction;
pub(crate) use start::StartResult;
