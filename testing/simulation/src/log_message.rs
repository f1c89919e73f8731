//! The messages between the replicas of the log, with the entries and snapshots that they carry.

use std::rc::Rc;

use unanimo_core::table::{Command, DecisionTable};

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) term: u64,
    /// None for the no-op entry that starts a leader's term, and lets it commit earlier entries.
    pub(crate) command: Option<Command>,
    /// The zero-based index of the coordinator that proposed the entry.
    pub(crate) by: u8,
}

/// The table as of an entry.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) table: Rc<DecisionTable>,
}

/// Entries of a leader's log; none in a heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Append {
    pub(crate) term: u64,
    pub(crate) round: u64,
    pub(crate) commit: u64,
    /// The term and the index of the entry before `entries`.
    pub(crate) previous: (u64, u64),
    pub(crate) entries: Vec<Rc<Entry>>,
}

/// Messages between replicas.
#[derive(Clone, Debug)]
pub(crate) enum LogMessage {
    RequestVote {
        term: u64,
        /// The term and the index of the last entry.
        last: (u64, u64),
    },
    RequestVoteReply {
        term: u64,
        granted: bool,
    },
    Append(Append),
    AppendReply {
        term: u64,
        round: u64,
        /// The last durable index that matches the leader's log; or, after a mismatch, the index from which
        /// to try next.
        matched: Result<u64, u64>,
    },
    Snapshot {
        term: u64,
        round: u64,
        snapshot: Snapshot,
    },
}
