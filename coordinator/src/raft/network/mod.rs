//! Raft's messages between nodes: the client, the service, the addresses of nodes, and the failure detector
//! for the leader.

pub(super) mod addresses;
pub(super) mod append_batcher;
mod append_stream;
mod client;
mod connection_pool;
pub(super) mod leader_watch;
pub(super) mod outbound;
pub(super) mod peer;
mod reachability;
pub(super) mod rejoin_guard;
pub(super) mod service;
pub(super) mod snapshot_intake;
pub(super) mod stale_copy;
