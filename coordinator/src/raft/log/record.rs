//! The encoding of log records.

use std::io;

use bytes::Bytes;
use prost::Message as _;
use unanimo_proto::internal as wire;
use wire::raft_record::Record as Kind;

use crate::raft::adapter::convert::{entry_from_wire, entry_to_wire, log_id_to_wire, vote_to_wire};
use crate::raft::adapter::type_config::{Entry, LogId, Vote};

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
