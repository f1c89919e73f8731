//! Options and status of a replica, as the rest of the coordinator sees them. No type of openraft appears
//! here.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use unanimo_core::ClusterId;
use unanimo_journal::{Disk, DiskExecutor, Options as JournalOptions};
use unanimo_table::Table;
use unanimo_transport::Connector;

/// The number of a coordinator node. A voter's number is never reused, not even by the same node after it
/// lost its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The leader that this node knows of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    /// As `host:port`.
    pub(crate) address: String,
    pub(crate) term: u64,
}

/// The leader as this node sees it. May be stale: only a successful [`propose`](super::Replica::propose) or
/// [`read_barrier`](super::Replica::read_barrier) proves leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<Leader>,
    pub(crate) this_node_leads: bool,
    /// The latest term that this node knows.
    pub(crate) term: u64,
}

/// Identity, timeouts and limits of a replica.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaOptions {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// The address at which other nodes reach this one, as `host:port`.
    pub(crate) address: String,
    /// The configured addresses of nodes. Tried if the address in the membership does not answer.
    pub(crate) peers: BTreeMap<NodeId, String>,
    /// Heartbeat interval. Has to exceed a round trip plus a forced write. Default 100.
    pub(crate) heartbeat_ms: u64,
    /// Shortest election timeout. Default 300.
    pub(crate) election_min_ms: u64,
    /// Longest election timeout. A silent leader is replaced after this time plus a random timeout between
    /// `election_min_ms` and `election_max_ms`. Default 600: a lower value lets a stalled disk depose
    /// leaders, and a higher one leaves the cluster without a leader for seconds.
    pub(crate) election_max_ms: u64,
    /// The folder whose disk has the log, the table and the snapshots. Without one, no disk is ever low.
    pub(crate) folder: PathBuf,
    /// The most entries between snapshots of a small table: see [`schedule`](super::snapshot::schedule).
    /// Default 100,000.
    pub(crate) snapshot_every_entries: u64,
    /// The most entries that stay in the log although a snapshot covers them: see
    /// [`purge`](super::log::purge). Default 100,000.
    pub(crate) keep_entries: u64,
    /// Cache for the newest entries of the log. Older ones are read from disk. Default 64 MiB.
    pub(crate) cached_log_bytes: usize,
    /// Timeout of a proposal or a read barrier. The outcome of a proposal that times out may be unknown.
    /// Default 5000.
    pub(crate) propose_timeout_ms: u64,
    /// Whether a node with an empty log answers other nodes before [`admit`](super::Replica::admit). If not,
    /// the node can first find out whether it is new, or has lost its data and must not vote. Default true.
    pub(crate) answer_when_new: bool,
    /// openraft's time limit for sending a snapshot to a node. The call times out after three quarters of it.
    /// Default 10 minutes.
    pub(crate) snapshot_timeout_ms: u64,
}

impl ReplicaOptions {
    pub(crate) fn new(cluster: ClusterId, node: NodeId, address: impl Into<String>) -> Self {
        Self {
            cluster,
            node,
            address: address.into(),
            peers: BTreeMap::new(),
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            folder: PathBuf::new(),
            snapshot_every_entries: 100_000,
            keep_entries: 100_000,
            cached_log_bytes: 64 * 1024 * 1024,
            propose_timeout_ms: 5000,
            answer_when_new: true,
            snapshot_timeout_ms: 10 * 60 * 1000,
        }
    }

    pub(super) fn propose_timeout(&self) -> Duration {
        Duration::from_millis(self.propose_timeout_ms)
    }
}

/// Storage and network of a replica. Passed in, so that the same code runs in a simulation.
pub(crate) struct ReplicaParts {
    pub(crate) log_disk: Arc<dyn Disk>,
    /// A disk that holds only snapshots.
    pub(crate) snapshot_disk: Arc<dyn Disk>,
    /// Holds the decision table. If the table has lost data, the replica rebuilds it at startup.
    pub(crate) table: Arc<dyn Table>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) journal_options: JournalOptions,
    /// Where blocking work runs.
    pub(crate) background: DiskExecutor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
    Candidate,
    /// A non-voting follower: not a voter yet, or removed.
    Learner,
    Stopped,
}

/// One node of the cluster, in a replica's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) node: NodeId,
    /// As `host:port`.
    pub(crate) address: String,
    pub(crate) voter: bool,
    /// The last entry that the node has acknowledged. Known on the leader only.
    pub(crate) matched: Option<u64>,
    /// Time since the node's last answer. Known on the leader only.
    pub(crate) since_reply_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaStatus {
    pub(crate) node: NodeId,
    pub(crate) role: Role,
    /// The latest term that this node knows.
    pub(crate) term: u64,
    pub(crate) leader: Option<Leader>,
    /// Index of the last entry in the log.
    pub(crate) last_log: Option<u64>,
    /// Index of the last applied entry.
    pub(crate) applied: Option<u64>,
    /// Index of the last entry in the snapshot.
    pub(crate) snapshot: Option<u64>,
    /// Index of the last purged entry.
    pub(crate) purged: Option<u64>,
    /// The members, sorted by id.
    pub(crate) nodes: Vec<NodeStatus>,
    /// Every node that was ever a member, as of the last applied entry.
    pub(crate) known_nodes: Vec<NodeId>,
    /// Whether a membership change is between its two steps (joint consensus). If this state persists, the
    /// change was interrupted, and the next change finishes it.
    pub(crate) changing: bool,
    /// Time since a majority last confirmed this leader. Known on the leader only.
    pub(crate) since_quorum_ms: Option<u64>,
    /// Forced writes of the log since the replica started.
    pub(crate) log_syncs: u64,
}
