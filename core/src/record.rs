//! Records of a participant's journal.

use bytes::Bytes;
use thiserror::Error;

use crate::mutants::{self, Mutant};
use crate::table::ClusterIdentity;
use crate::{
    ClusterId, Generation, Members, Output, Position, Reason, RequestHash, Timestamp, TransactionId, Vote,
};

/// A promise on disk, with all the data needed to honour it after a restart (R3, R6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Prepared {
    /// The cluster that owns the transaction.
    pub cluster: ClusterId,
    /// Every member, so that a new leader can request all votes.
    pub members: Members,
    /// Hash of the request.
    pub request_hash: RequestHash,
    /// Opaque redo data, with which the resource manager commits or aborts, even after a restart.
    pub redo: Bytes,
    /// The result for the initiator, which every repetition of the Yes carries.
    pub result: Option<Output>,
    /// End of the voting phase by this participant's clock. A promise outlasts this deadline (R3).
    pub deadline: Timestamp,
    /// Start of the in-doubt time, by this participant's clock.
    pub prepared_at: Timestamp,
}

impl Prepared {
    /// The vote that this promise stands for.
    pub fn vote(&self) -> Vote {
        Vote::promising(self.result.clone())
    }
}

/// A record of a participant's journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// The first record of every start, durable before any message is sent.
    Started {
        /// The participant's cluster, which never changes (R11).
        cluster: ClusterId,
        /// The generation that this start begins.
        generation: Generation,
    },
    /// The cluster has confirmed that no records of earlier generations are missing. Precedes every promise
    /// of this generation: see [`RegistrationPosition`].
    Registered {
        /// The confirmed generation.
        generation: Generation,
        /// The cluster's identity, if it has one.
        identity: Option<ClusterIdentity>,
    },
    /// Transactions below `below` are closed (R7). Once this record is durable, ended branches may be
    /// forgotten and the journal truncated. Replay does not need the truncated Started and Registered
    /// records, because this record repeats their facts and only a registered generation writes it.
    Closed {
        /// The participant's cluster, which never changes (R11).
        cluster: ClusterId,
        /// The generation that writes it.
        generation: Generation,
        /// The cluster's identity, as of the last confirmed registration.
        identity: Option<ClusterIdentity>,
        /// The watermark, which only rises.
        below: TransactionId,
    },
    /// The branch has promised. Durable before its Yes is sent.
    Prepared(TransactionId, Prepared),
    /// The resource manager has committed durably. Durable before the acknowledgement.
    Committed {
        /// The transaction whose branch committed.
        transaction: TransactionId,
        /// Hash of the committed request.
        request_hash: RequestHash,
    },
    /// A tombstone: the branch holds nothing and never will (R4). Losing it in a crash costs time, not
    /// safety.
    Aborted {
        /// The transaction whose branch aborted.
        transaction: TransactionId,
        /// The reason for the No to a duplicate Prepare.
        reason: Reason,
    },
}

impl Record {
    /// Whether the branch has to wait until this record is durable (R3). False only with mutant M1.
    pub fn must_be_durable(&self) -> bool {
        !(mutants::is_on(Mutant::M1) && matches!(self, Self::Prepared(..)))
    }
}

/// Contradictory records: files were edited, or mixed up with those of another participant. The participant
/// must not start.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the records of transaction {transaction} contradict each other: {found} after {known}")]
pub struct Contradiction {
    /// The transaction whose records conflict.
    pub transaction: TransactionId,
    /// The state of the branch according to the earlier records.
    pub known: &'static str,
    /// The state according to the later record.
    pub found: &'static str,
}

/// The journal position with which a participant registers (R11): the end of the journal before the first
/// start that the cluster has not confirmed.
///
/// Records of unconfirmed starts must not count: they could fill the positions of lost promises, and make a
/// truncated journal look complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegistrationPosition {
    unconfirmed_from: Option<Position>,
}

impl RegistrationPosition {
    /// Restores a value from its [`position`](Self::position).
    pub const fn from_position(position: Option<Position>) -> Self {
        Self {
            unconfirmed_from: position,
        }
    }

    /// Applies the next record of the journal.
    pub fn apply(&mut self, position: Position, record: &Record) {
        match record {
            Record::Started { .. } => {
                self.unconfirmed_from
                    .get_or_insert(Position(position.0.saturating_sub(1)));
            }
            Record::Registered { .. } => self.unconfirmed_from = None,
            Record::Closed { .. }
            | Record::Prepared(..)
            | Record::Committed { .. }
            | Record::Aborted { .. } => {}
        }
    }

    /// The position to register with; none if the last start is confirmed.
    pub fn position(self) -> Option<Position> {
        self.unconfirmed_from
    }
}
