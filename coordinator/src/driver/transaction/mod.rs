//! The transactions that this node runs as the leader, one task each.

mod new_transaction;
mod start;
mod task;

pub(crate) use new_transaction::NewTransaction;
pub(crate) use start::StartResult;
