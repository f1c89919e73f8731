//! The requests of initiators.

use std::fmt;

use crate::idempotency_key::Key;

/// The operation of one participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Move {
    /// Changes its account by this amount. Refused without sufficient funds.
    By(i64),
    /// A read-only operation.
    Read,
    /// An operation that is always refused.
    Refused,
}

impl Move {
    /// Parses the text that [`Display`](fmt::Display) writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "read" => Some(Self::Read),
            "no" => Some(Self::Refused),
            amount => amount.parse().ok().map(Self::By),
        }
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::By(amount) => write!(f, "{amount:+}"),
            Self::Read => f.write_str("read"),
            Self::Refused => f.write_str("no"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// All operations in one call, with an idempotency key if given.
    Submit {
        moves: Vec<(u8, Move)>,
        key: Option<Key>,
    },
    /// Sequential operations, and then a commit or an abort. If they are nested, the initiator calls only the
    /// first participant, and each participant calls the next.
    Interactive {
        moves: Vec<(u8, Move)>,
        aborts: bool,
        is_nested: bool,
    },
    /// Aborts the transaction, which another initiator may have started. `members` are the participants that
    /// the caller assumes it has.
    Abort { members: Vec<u8> },
    /// Queries the outcome of the transaction.
    Query,
}

/// One call of an initiator, retried until it is answered or times out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Work {
    /// Its start, in milliseconds.
    pub(crate) at_ms: u64,
    /// The number of its transaction. Several calls may have the same number: retries, or different requests.
    pub(crate) transaction: u32,
    /// The coordinator that is called first.
    pub(crate) node: u8,
    /// Its timeout, in milliseconds.
    pub(crate) timeout_ms: u64,
    pub(crate) kind: RequestKind,
}

impl Work {
    pub(crate) fn members(&self) -> usize {
        match &self.kind {
            RequestKind::Submit { moves, .. } | RequestKind::Interactive { moves, .. } => {
                let participants: std::collections::BTreeSet<u8> =
                    moves.iter().map(|(member, _)| *member).collect();
                participants.len()
            }
            RequestKind::Abort { members } => members.len(),
            RequestKind::Query => 0,
        }
    }
}
