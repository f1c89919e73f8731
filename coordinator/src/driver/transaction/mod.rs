//! The transactions that this node runs as the leader, one task each.

mod start;
mod task;

pub(crate) use start::StartResult;
pub(crate) use task::NewTransaction;
