//! Rules of a coordinator node around its [`Transaction`](crate::Transaction)s. The node's driver and all
//! simulations call these functions, and execute the returned steps.
//!
//! [`Node`] is the state that the rules read: the node's applied table, active transactions, clocks and
//! limits. A node's replica may lag, so a rule whose result depends on the latest state requests a read
//! barrier first.

mod answer;
mod audit_clock;
mod cluster_time;
mod commit;
mod failure_quota;
mod idempotency_key;
mod inquiry;
mod lost_decision;
mod new_id;
mod refusal;
#[cfg(test)]
mod tests;
mod vote;

pub use answer::{AnswerWhen, MAX_APPLIED_WAIT, applied_wait, unapplied};
pub use audit_clock::AuditClock;
pub use cluster_time::{ClusterClock, WallClocks, check_age};
pub use commit::{
    AbortStep, AbortVotingStep, CommitRequest, CommitStep, OutcomeStep, abort, abort_voting, commit, outcome,
    recorded_answer,
};
pub use failure_quota::FailureQuota;
pub use idempotency_key::{KeyStep, bind_key, resolve_key};
pub use inquiry::{InquiryStep, check_inquirer, inquire, known_decision};
pub use lost_decision::{InquiredRequest, ResolveStep, check_decision, may_have_lost, resolve};
pub use new_id::{IdClocks, ReplicationLag};
pub use refusal::Refusal;
pub use vote::{OtherGeneration, other_generation};

use std::time::Duration;

use crate::table::View;
use crate::{Limits, Members, ParticipantId, Timestamp, TransactionId};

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
