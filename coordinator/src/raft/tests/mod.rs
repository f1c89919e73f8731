//! Tests of the module as a whole: openraft's suite on our storage, crashes at every disk operation, and
//! clusters.

mod append_batcher;
mod cluster;
mod connection_pool;
mod crash;
mod fixture;
mod idempotency_keys;
mod log_identity;
mod openraft_suite;
mod panic;
mod retention;
mod snapshot;
mod stale_vote;
mod state_machine;
mod stub_node;
mod survivor;
mod wire;
