//! The encoding of log records.

use std::io;

use bytes::Bytes;
use prost::Message as _;
use unanimo_core::ClusterId;
use unanimo_proto::internal as wire;
use unanimo_proto::internal::raft_record::Identity;

use crate::raft::adapter::convert::{entry_from_wire, entry_to_wire, log_id_to_wire, vote_to_wire};
use crate::raft::adapter::type_config::{Entry, LogId, Vote};
use crate::raft::error::StartError;
use crate::raft::types::NodeId;
use wire::raft_record::Record as Kind;

/// A record that does not depend on the state of the log. Truncations and purges do: see
/// [`LogIndex`](super::index::LogIndex).
pub(in crate::raft) enum Record<'a> {
    Entry(&'a Entry),
    Vote(&'a Vote),
    Committed(&'a LogId),
}

impl Record<'_> {
    pub(in crate::raft) fn encode(&self) -> Bytes {
        encode(match self {
            Self::Entry(entry) => Kind::Entry(entry_to_wire(entry)),
            Self::Vote(vote) => Kind::Vote(vote_to_wire(vote)),
            Self::Committed(id) => Kind::Committed(log_id_to_wire(id)),
        })
    }
}

pub(in crate::raft) fn encode(record: Kind) -> Bytes {
    wire::RaftRecord { record: Some(record) }.encode_to_vec().into()
}

/// Decodes the entry `log_id` and refuses any other record.
pub(super) fn decode_entry(payload: Bytes, log_id: LogId) -> io::Result<Entry> {
    let damaged =
        |reason: String| io::Error::new(io::ErrorKind::InvalidData, format!("entry {log_id}: {reason}"));
    let record = wire::RaftRecord::decode(payload).map_err(|error| damaged(error.to_string()))?;
    let Some(Kind::Entry(entry)) = record.record else {
        return Err(damaged("the record is not an entry".to_owned()));
    };
    let entry = entry_from_wire(entry).map_err(|error| damaged(error.to_string()))?;
    if entry.log_id != log_id {
        return Err(damaged(format!("the record holds entry {}", entry.log_id)));
    }
    Ok(entry)
}

/// The node and cluster to which a log belongs. Stored in the log, so that a node refuses another node's data
/// folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft) struct LogIdentity {
    pub(in crate::raft) cluster: ClusterId,
    pub(in crate::raft) node: NodeId,
}

impl LogIdentity {
    pub(in crate::raft) fn to_wire(&self) -> Identity {
        Identity {
            cluster: self.cluster.to_string(),
            node: self.node.0,
        }
    }

    /// Refuses a record of another node's log.
    pub(in crate::raft) fn check(&self, found: &Identity) -> Result<(), StartError> {
        let cluster = ClusterId::new(&found.cluster).map_err(|error| StartError::LogContents {
            reason: error.to_string(),
        })?;
        let node = NodeId(found.node);
        if (&cluster, node) == (&self.cluster, self.node) {
            return Ok(());
        }
        Err(StartError::OtherOwner {
            found: node,
            found_cluster: cluster,
            expected: self.node,
            expected_cluster: self.cluster.clone(),
        })
    }
}
