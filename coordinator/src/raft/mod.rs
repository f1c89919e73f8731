//! The replicated decision table: Raft and the table that it feeds.
//!
//! A [`Replica`] is one node's copy. [`Replica::propose`] orders commands, makes them durable on a majority
//! and applies them on every node in the same order. That is the commit point (R2); the table never changes
//! the first decision of a transaction (R1).
//!
//! ```text
//! propose ──> openraft ──> log ──────────> journal              synced before it is acknowledged
//!                 │  └────> network ─────> other nodes
//!                 └───────> state_machine ──> table, snapshot   decisions
//! ```
//!
//! Promises:
//!
//! * A command that `propose` has confirmed survives any crash, as long as a majority keeps its disks.
//! * Only [`ProposeError::NotLeader`], [`ProposeError::Busy`] and [`ProposeError::TooLarge`] are definite.
//!   After any other error the commands may have been applied, or may still be.
//! * A leader never resumes its term after a restart, because it could assign the same log index to two
//!   entries. `raft_config` refuses such a configuration.
//! * A table that is lost or stale is rebuilt from the snapshot and the log. If they do not cover it, the
//!   node refuses to start.
//! * The first failed write, and a panic in a task that the node needs, stop the replica
//!   ([`Replica::failed`]). No write is retried (R10).
//!
//! openraft's types stay inside this module. Neither messages nor files depend on their layout: see
//! `adapter::convert`.
//!
//! Left out: this module does not detect a node that was wiped and returns under its old id. The id of a
//! voter must not be reused; [`Replica::add_node`] refuses the ids of removed voters.

mod adapter;
mod address_change;
mod backup;
mod entry_size;
mod error;
mod failure;
mod log;
mod membership;
mod network;
mod raft_config;
mod reads;
mod replica;
mod snapshot;
mod state_machine;
mod status;
mod storage;
mod table;
mod types;

#[cfg(test)]
mod tests;

#[cfg(feature = "simulation")]
pub use adapter::seeded_random::seed_raft;
pub(crate) use address_change::AddressMismatch;
pub(crate) use backup::{BackupContents, BackupPieces, FirstNode, Survivor, SurvivorParts};
pub(crate) use error::ProposeError;
pub use error::StartError;
pub(crate) use failure::Cause;
pub(crate) use membership::error::MembershipError;
pub(crate) use membership::member_state::MemberState;
pub(crate) use network::leader_watch::is_connection_refused;
pub(crate) use network::service::RaftService;
pub(crate) use replica::{Replica, SNAPSHOT_TIMEOUT};
pub(crate) use table::expiry::ClosedPage;
pub use types::NodeId;
pub(crate) use types::{Leader, Leadership, NodeStatus, ReplicaOptions, ReplicaParts, ReplicaStatus, Role};
pub use unanimo_journal::DiskExecutor;
