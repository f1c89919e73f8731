//! What the table knows of transactions: their decision records (R1), the horizon below which they are closed
//! (R7, R8), and the witnesses that their votes and acknowledgements carry (R11).

use super::Settings;
use crate::mutants::{self, Mutant};
use crate::{Decision, Generation, Members, Position, RequestHash, Results, Timestamp, TransactionId};

/// The record of a decided transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DecisionRecord {
    /// The decision, which never changes.
    pub decision: Decision,
    /// The results in the votes of a commit.
    pub results: Results,
    /// Hash of its request; [`RequestHash::NONE`] for an abort without a known request.
    pub request_hash: RequestHash,
    /// The members of the transaction that were known when it was recorded.
    pub members: Members,
    /// The members that have not acknowledged the decision; empty once the transaction has ended.
    pub unacknowledged: Members,
    /// Time of the decision by the leader's clock. Informational; no rule uses it.
    pub decided_at: Timestamp,
    /// Cluster time of the record, from which the retention window counts. Zero for records written at
    /// [`Level::FIRST`](super::Level::FIRST).
    pub recorded: Timestamp,
}

impl DecisionRecord {
    /// Whether this record is the outcome of the request `asked`. That holds if the hashes match, or if the
    /// record is an abort without a request hash, which applies to every request under its id (R12).
    pub fn is_for(&self, asked: RequestHash) -> bool {
        let for_every_request = self.request_hash == RequestHash::NONE && !self.decision.is_commit();
        asked == self.request_hash || for_every_request
    }

    /// The decision for a branch of the request `asked`. If the id belongs to another request, the result is
    /// Abort, because `asked` can never commit (R12).
    pub fn decision_for(&self, asked: RequestHash) -> Decision {
        if self.is_for(asked) {
            self.decision.clone()
        } else {
            Decision::Abort(crate::AbortReason::Presumed)
        }
    }

    /// Whether all required members have acknowledged the decision.
    pub fn is_ended(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Whether every member has to acknowledge the decision. An abort need not be delivered, because a member
    /// in doubt inquires.
    pub fn needs_acknowledgements(&self) -> bool {
        self.decision.is_commit()
    }

    /// Whether the record may be forgotten (R7): the id is closed, so nothing is decided under it again, and
    /// a whole retention window has passed since it was recorded, independent of the timestamp in the id.
    ///
    /// The cluster answers an inquiry about a closed transaction without a record with Abort (presumed
    /// abort). So it must keep a commit until every member has acknowledged it, but may forget an
    /// unacknowledged abort.
    pub fn may_be_forgotten(
        &self,
        transaction: TransactionId,
        horizon: Horizon,
        settings: Option<Settings>,
    ) -> bool {
        let needed = self.needs_acknowledgements() && !self.is_ended() && !mutants::is_on(Mutant::M14);
        let outlived =
            settings.is_none_or(|settings| settings.is_past_retention(self.recorded, horizon.time));
        horizon.has_closed(transaction) && outlived && !needed
    }
}

/// The high-water mark of a participant's journal. A participant that registers with a lower witness runs on
/// an old copy of its data, and the cluster refuses it (R11).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Witness {
    /// The generation of the registration or vote.
    pub generation: Generation,
    /// In a vote, the position of the promise in the journal. In a registration, the end of the journal at
    /// the start: see [`RegistrationPosition`](crate::RegistrationPosition). In an acknowledgement, the
    /// durable end of the journal. In the table, the highest of these.
    pub position: Position,
}

impl Witness {
    /// The maximum of each field.
    pub(super) fn highest(self, other: Self) -> Self {
        Self {
            generation: self.generation.max(other.generation),
            position: self.position.max(other.position),
        }
    }
}

/// Cluster time and watermark (R7), which only rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Horizon {
    /// Cluster time. It never advances past a majority's clocks, and runs at most
    /// 1/64 faster than the leaders' monotonic clocks, so no wall clock can make
    /// it jump (R8).
    pub time: Timestamp,
    /// Transactions with smaller ids are closed: the table accepts no decision for them, and forgets records
    /// that no member needs.
    pub watermark: TransactionId,
}

impl Horizon {
    /// Whether the transaction is closed.
    pub fn has_closed(&self, transaction: TransactionId) -> bool {
        transaction < self.watermark
    }

    /// The watermark for messages to participants; none before the cluster has a time.
    pub fn known_watermark(self) -> Option<TransactionId> {
        (self != Self::default()).then_some(self.watermark)
    }

    pub(super) fn highest(self, other: Self) -> Self {
        Self {
            time: self.time.max(other.time),
            watermark: self.watermark.max(other.watermark),
        }
    }
}

impl Default for Horizon {
    fn default() -> Self {
        let time = Timestamp::default();
        Self {
            time,
            watermark: TransactionId::first_at(time),
        }
    }
}
