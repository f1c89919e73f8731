//! Why a replica does not start, and why a proposal fails.

use thiserror::Error;
use unanimo_core::ClusterId;
use unanimo_journal::OpenError;
use unanimo_proto::storage::UnreadableRecord;
use unanimo_table::TableError;

use super::table::applied_state::NewerLevel;
use super::table::layout::ReadTableError;
use super::types::{Leader, NodeId};

/// Why a replica does not start. A failed start changes nothing, except for the repairs of crash recovery.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The options are inconsistent or unsafe.
    #[error("invalid options of the replica: {reason}")]
    Options {
        /// Which requirement the options violate.
        reason: String,
    },
    /// The log's journal does not open.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The journal is intact, but its records are not a valid log.
    #[error(
        "the raft log is inconsistent: {reason}. Remove this node from the cluster and add an empty one under a \
         new id; never edit or delete files of the log"
    )]
    LogContents {
        /// The inconsistency that was found.
        reason: String,
    },
    /// The log of a restored node cannot be written.
    #[error("the raft log cannot be written: {0}")]
    LogWrite(#[source] std::io::Error),
    /// The log is older than the decision table or the snapshot: it is an earlier copy, or a restore was
    /// interrupted before it wrote the Raft vote.
    #[error(
        "the raft log is older than the decision table: its last vote is of term {vote_term}, but entry {index} of term {entry_term} is \
         applied. If `unanimo restore` or `recover` was interrupted here, empty the data folder and repeat the command. Otherwise the log \
         is an earlier copy, without the votes and entries that this node has since acknowledged. Restore this node's newest \
         log, or remove this node from the cluster and add an empty one under a new id"
    )]
    OldLog {
        /// The last entry that the table or the snapshot holds.
        index: u64,
        /// The term of that entry.
        entry_term: u64,
        /// The term of the last vote in the log.
        vote_term: u64,
    },
    /// The data folder belongs to another node.
    #[error(
        "the data folder belongs to node {found} of cluster {found_cluster}, but this is node {expected} of cluster \
         {expected_cluster}: check the configured node id, cluster and data folder"
    )]
    OtherOwner {
        /// The node that the data belongs to.
        found: NodeId,
        /// The cluster that the data belongs to.
        found_cluster: ClusterId,
        /// This node.
        expected: NodeId,
        /// This cluster.
        expected_cluster: ClusterId,
    },
    /// The decision table cannot be used.
    #[error(transparent)]
    Table(#[from] TableError),
    /// A record of the decision table cannot be read.
    #[error("the decision table holds an unreadable record: {0}")]
    TableContents(#[from] UnreadableRecord),
    /// The table lacks decisions that are purged from the log, and no usable snapshot has them.
    #[error(
        "the decision table ends at entry {}, the log begins after entry {purged}, and no usable snapshot covers \
         the gap: remove this node from the cluster and add an empty one under a new id",
        applied.map_or("none".to_owned(), |index| index.to_string())
    )]
    Gap {
        /// The last entry the table holds.
        applied: Option<u64>,
        /// The last entry that was purged from the log.
        purged: u64,
    },
    /// The cluster is at a level that this version does not support.
    #[error(transparent)]
    Level(#[from] NewerLevel),
    /// The snapshot folder cannot be read or written.
    #[error("the snapshot folder cannot be used: {0}")]
    Snapshots(#[source] std::io::Error),
    /// The operating system refused to start a thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] std::io::Error),
    /// openraft refused the stored state.
    #[error("the replica cannot resume: {reason}")]
    Resume {
        /// openraft's error.
        reason: String,
    },
}

impl From<ReadTableError> for StartError {
    fn from(error: ReadTableError) -> Self {
        match error {
            ReadTableError::Table(error) => Self::Table(error),
            ReadTableError::Record(error) => Self::TableContents(error),
            ReadTableError::Level(error) => Self::Level(error),
        }
    }
}

/// Why a proposal or a read barrier failed. `NotLeader`, `Busy`, `TooLarge` and `CrowdedKey` are definite:
/// nothing was proposed.
#[derive(Clone, Debug, Error)]
pub(crate) enum ProposeError {
    #[error("this node is not the leader{}", leader.as_ref().map_or(String::new(), |leader| format!("; {} is", leader.node)))]
    NotLeader { leader: Option<Leader> },
    /// The caller may retry at this node.
    #[error("this node is the leader, but a majority has not confirmed it recently; retry")]
    Busy,
    #[error("{bytes} bytes of commands exceed the entry limit of {limit} bytes")]
    TooLarge { bytes: usize, limit: usize },
    #[error("{clients} other clients use this idempotency key, which is the limit")]
    CrowdedKey { clients: usize },
    /// The commands may have been applied, or may be later, or never. The table shows the outcome after a
    /// read barrier.
    #[error("outcome unknown: the commands may have been applied, or may be later")]
    Unknown,
    /// The replica has stopped. The outcome is unknown.
    #[error("the replica has stopped: {0}")]
    Failed(String),
}
