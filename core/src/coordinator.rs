//! The rules by which a coordinator node answers calls, around its [`Transaction`](crate::Transaction)s.
//!
//! When a call arrives, the node has to choose: answer from the [table](crate::table), join a transaction
//! that it is running, start one, or refuse. Each kind of call has a function here that makes this choice,
//! such as [`commit`](commit()), [`abort`], [`outcome`] and [`inquire`]. It reads a [`Node`], which is the
//! node's table, active transactions, clocks and limits, and returns the next step. The node's driver and all
//! simulations execute these steps.
//!
//! A node's replica may lag, and a leader may have been deposed without knowing it. A decision that it finds
//! is final all the same, but the *absence* of something proves little. A rule that depends on an absence
//! returns `ReadBarrier`: the driver confirms with Raft that the node leads and has applied all earlier
//! entries, and calls the rule again with [`Freshness::Confirmed`].
//!
//! # R5: presumed abort is recorded first
//!
//! A member in doubt [inquires](inquire) about its transaction, and the leader may have no record of it. In
//! classic presumed abort, the answer would be Abort. Here an earlier leader may have collected all votes,
//! and the initiator's retry may be about to ask for them again. So a missing record proves nothing: the
//! leader answers Abort only after the table has recorded an abort. The one exception is a closed id, under
//! which nothing can be decided any more (R7).
//!
//! # R6: takeover adopts
//!
//! Nor does the leader abort a transaction merely because its predecessor died. Every Prepare names all
//! members, each promise stores that list, and each inquiry repeats it. So a leader that is asked about an
//! undecided transaction, which it is not running, [adopts](InquiryStep::Adopt) it: it asks all members for
//! their votes again. If all have promised, the transaction commits.
//!
//! A cluster that was restored from a backup may lack decisions that members have applied. It records an
//! abort for such a transaction only if the votes [prove it](check_decision), and otherwise waits for an
//! [operator](resolve).
//!
//! # R8: no correctness from clocks
//!
//! A wrong clock may abort a transaction early or keep a record for longer, but never splits an outcome.
//! A Prepare carries the time that remains, so a member's clock need not agree with the leader's.
//! Forgetting (R7) follows *cluster time*, which the leader [advances](ClusterClock) in the table: never past
//! the clocks of a majority, and hardly faster than its own monotonic clock. So no jump of a wall clock
//! closes an id early.
//!
//! # R12: a repeated request has the same outcome
//!
//! An initiator that gets no answer sends its request again, perhaps to another leader. The record of a
//! decision has the hash of its request, so [`commit`](commit()) answers the same request with the same
//! decision, and refuses a different one under that id.
//!
//! An initiator that cannot store an id sends an idempotency key. The leader [binds](bind_key) the key to an
//! id in the table before it contacts any member, so every later leader finds the only transaction that may
//! have been started under the key. After an abort that is no refusal, the key may pass to [another
//! attempt](crate::attempt).
//!
//! # R14: bounded everything
//!
//! A request is checked against the node's [`Limits`] before it starts, and an id that lies too far in the
//! future is refused, because its record would be kept for too long. The drivers bound what they own:
//! transactions in flight, queues and backoff.

mod answer;
mod audit;
mod cluster_time;
mod commit;
mod idempotency_key;
mod inquiry;
mod lost_decision;
mod new_id;
mod refusal;
#[cfg(test)]
mod tests;

pub use answer::{AnswerWhen, MAX_APPLIED_WAIT, applied_wait, unapplied};
pub use audit::{AuditClock, FailureQuota};
use cluster_time::check_age;
pub use cluster_time::{ClusterClock, WallClocks};
pub use commit::{
    AbortStep, AbortVotingStep, CommitRequest, CommitStep, OutcomeStep, abort, abort_voting, commit,
    late_members, outcome, recorded_answer,
};
pub use idempotency_key::{
    ClientKey, KeyQueryStep, KeyResolution, KeyStep, KeyedRequest, bind_key, query_key, resolve_key,
};
pub use inquiry::{InquiryStep, check_inquirer, inquire, known_decision};
pub use lost_decision::{InquiredRequest, ResolveStep, check_decision, may_have_lost, resolve};
pub use new_id::{IdClocks, ReplicationLag};
pub use refusal::Refusal;

use std::time::Duration;

use crate::table::{View, Witness};
use crate::{Generation, Limits, Members, ParticipantId, Timestamp, TransactionId};

/// The state of a node that the rules read.
pub trait Node {
    /// Read access to the node's decision table.
    type Table: View;
    /// A failed read, or a refusal.
    type Error: From<<Self::Table as View>::Error> + From<Refusal>;

    /// The table as of the last log entry that the node has applied.
    fn table(&self) -> &Self::Table;

    /// Whether the node is running this transaction.
    fn is_active(&self, transaction: TransactionId) -> bool;

    /// The limits of requests.
    fn limits(&self) -> Limits;

    /// How far the timestamp of an id may be ahead of the clocks.
    fn future_tolerance(&self) -> Duration;

    /// The time according to a majority's clocks; none before the node has read them.
    fn majority_time(&self) -> Option<Timestamp>;
}

/// The consistency level of a read from a node's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The read may be stale: other nodes may have applied later entries.
    Applied,
    /// A read barrier after the request's arrival has confirmed that this node leads and has applied all
    /// earlier entries.
    Confirmed,
}

/// Whether all members are registered. `false` means that a member is missing from a table that may be stale.
/// A missing member is refused only after a read barrier, because initiators treat that refusal as final.
fn are_registered<N: Node>(node: &N, members: &Members, table: Freshness) -> Result<bool, N::Error> {
    for participant in members {
        if !node.table().is_registered(participant)? {
            return match table {
                Freshness::Applied => Ok(false),
                Freshness::Confirmed => Err(unknown(participant).into()),
            };
        }
    }
    Ok(true)
}

fn unknown(participant: &ParticipantId) -> Refusal {
    Refusal::UnknownParticipant {
        participant: participant.clone(),
    }
}

/// Why a vote does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherGeneration {
    /// The generation of the vote.
    pub voted: Generation,
    /// The generation in the member's registration.
    pub registered: Generation,
}

/// Detects a vote from a generation other than the registered one (R11). The leader ignores such votes and
/// requests them again: a promise of an earlier generation may be lost, and a generation that has not
/// registered may run from an old copy of the data.
pub fn other_generation<V: View>(
    table: &V,
    participant: &ParticipantId,
    vote: Option<Witness>,
) -> Result<Option<OtherGeneration>, V::Error> {
    let (
        Some(Witness {
            generation: voted, ..
        }),
        Some(known),
    ) = (vote, table.witness(participant)?)
    else {
        return Ok(None);
    };
    let registered = known.generation;
    Ok((voted != registered).then_some(OtherGeneration { voted, registered }))
}
