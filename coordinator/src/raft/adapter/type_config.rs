//! openraft's type parameters, and its types with them filled in. A term has at most one leader, so log ids
//! need no leader id.

use std::fmt;

use bytes::Bytes;
use openraft::{ServerState, alias};
use unanimo_core::table::CommandResult;

use super::runtime::RaftRuntime;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub(crate) TypeConfig:
        D = Commands,
        R = Outcome,
        NodeId = u64,
        Node = openraft::BasicNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = RaftRuntime,
);

/// The commands of one entry. Encoded once, for log, messages and state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands(pub(crate) Bytes);

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.len())
    }
}

/// The result of each command of an entry; empty for entries without commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome(pub(crate) Vec<CommandResult>);

pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::EntryPayload<Commands, Membership>;
pub(crate) type Membership = openraft::Membership<u64, openraft::BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

pub(in crate::raft) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Whether openraft counts this node as the leader.
pub(in crate::raft) fn leads(metrics: &Metrics) -> bool {
    metrics.state == ServerState::Leader
}
