//! The experiments of a run. Each puts load on a cluster and returns its figures.

pub(crate) mod interleaving;
pub(crate) mod leader_kill;
pub(crate) mod point;
pub(crate) mod promise_writes;
pub(crate) mod single_transaction;
pub(crate) mod tls_cost;
