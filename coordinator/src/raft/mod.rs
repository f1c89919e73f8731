//! The replicated decision table: Raft, and the table that it feeds.
//!
//! Two-phase commit has one moment at which a transaction becomes committed: when the coordinator has durably
//! recorded its decision. If that record were on one machine, every prepared participant would have to wait
//! for that machine. So the record is a row in a table that all nodes have, and Raft keeps their copies
//! equal. Raft itself is the openraft library. This module gives it a log, a state machine and a network, and
//! hides it behind [`Replica`], one node's copy of the table.
//!
//! ```text
//! propose ──> openraft ──> log ──────────> journal              synced before it is acknowledged
//!                 │  └────> network ─────> other nodes
//!                 └───────> state_machine ──> table, snapshot   decisions
//! ```
//!
//! # Writes
//!
//! The leader passes commands, such as "record this decision", to [`Replica::propose`]. They become one entry
//! of the [`log`]. The leader sends the entry to the followers over the [`network`], and each node forces it
//! to disk before it acknowledges it. Once a majority has the entry, it is committed: every later leader has
//! it. That is the commit point of the transaction (R2).
//!
//! Each node then applies the entry to its [`table`], in log order. The [`state_machine`] does that with
//! [`unanimo_core::table::apply()`], which is deterministic, so all tables stay equal. It keeps the first
//! decision of a transaction and ignores any later one (R1). Two leaders may therefore propose different
//! decisions without harm, as long as each obeys the result of its proposal.
//!
//! Only [`ProposeError::NotLeader`], [`ProposeError::Busy`], [`ProposeError::TooLarge`] and
//! [`ProposeError::CrowdedKey`] mean that nothing happened. After any other error the commands may have been
//! applied, or may still be.
//!
//! # Reads
//!
//! [`reads`] are local, and a node may lag. A decision that a node finds is valid anyway, because decisions
//! never change. That it finds none proves nothing, because the node may be behind, or may have been deposed
//! without knowing it. [`Replica::read_barrier`] closes that gap: it confirms the leadership with a majority,
//! and waits until everything committed is applied. No read relies on a lease or a clock.
//!
//! # Snapshots and restarts
//!
//! The log would grow for ever, so a node regularly writes its table to a [`snapshot`] and purges the entries
//! before it. A follower that needs purged entries gets the snapshot instead. A [`backup`] is such a file,
//! too.
//!
//! Only the log and the snapshots have to be durable. At a start, [`storage`] brings the table up to date
//! from them, and rebuilds it if it is lost. If they do not cover the table, the node refuses to start. A
//! leader never resumes its term after a restart, because it could assign the same log index to two entries;
//! [`raft_config`] refuses such a configuration.
//!
//! # Failures
//!
//! After a failed write nobody knows what the disk holds, so no write is retried (R10). The first failed
//! write, or a panic in a task that the node needs, stops the replica: see [`failure`].
//!
//! Raft assumes that a voter never forgets. This module cannot tell a node whose disk was wiped from a new
//! one; [`cluster`](crate::cluster) does, before it lets the replica answer. For the same reason the id of a
//! voter is never reused: [`membership`] refuses the ids of removed voters.
//!
//! # The border
//!
//! openraft's types stay inside this module; the rest of the coordinator sees those in [`types`]. Neither
//! messages nor files depend on openraft's layout, because [`adapter::convert`] translates them to our own
//! protobuf messages.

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
pub(crate) use table::layout::packed_table;
pub use types::NodeId;
pub(crate) use types::{Leader, Leadership, NodeStatus, ReplicaOptions, ReplicaParts, ReplicaStatus, Role};
pub use unanimo_journal::DiskExecutor;
