//! Raft's messages between nodes: the client, the service, the addresses of nodes, and the failure detector
//! for the leader.
//!
//! openraft calls other nodes through the [`client`], and their calls arrive at the [`service`]. Raft trusts
//! every message that reaches it, so the service first refuses those that it must not see: for another
//! cluster or node, for a node that may have lost its log ([`rejoin_guard`]), or for a copy of a member
//! ([`stale_copy`]). [`append_batcher`] and [`leader_watch`] only save time: the first saves messages, and
//! the second starts an election as soon as the leader's process has died.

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
