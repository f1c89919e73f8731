//! Transactions as a node reports them to operators.
//!
//! Every node reports the decisions in its table and the inquiries that it has received. The leader also
//! queries the tasks of active transactions, and for a single transaction it calls the members whose replies
//! are missing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use unanimo_core::table::{DecisionRecord, KeyBinding, find_binding};
use unanimo_core::{Decision, IdempotencyKey, Members, ParticipantId, TransactionId, TransactionPhase, Vote};
use unanimo_proto::v1;

use crate::driver::participant_calls::FailedCalls;
use crate::driver::state::DriverState;
use crate::driver::state::in_doubt::InDoubtTransaction;
use crate::driver::state::inbox::{TaskRequest, TransactionProgress};
use crate::driver::{Driver, DriverError};

/// Timeout for the reply of a transaction's task. A task that ends before it reads the request does not
/// reply.
const TASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A transaction, as far as this node knows it.
pub(crate) struct KnownTransaction {
    pub(crate) transaction: TransactionId,
    pub(crate) state: TransactionState,
    /// Time since the decision, or since this node learned of the undecided transaction.
    pub(crate) since: Duration,
    /// Sorted by name.
    pub(crate) members: Vec<KnownMember>,
}

pub(crate) enum TransactionState {
    /// Votes are missing. `remaining` is the time until the voting deadline.
    Voting {
        remaining: Duration,
    },
    /// The decision is being recorded.
    Deciding,
    /// Members have yet to acknowledge the decision.
    Completing(Decision),
    Ended(Decision),
    /// Prepared participants are inquiring, and the transaction is neither decided nor active here.
    InDoubt,
    /// The transaction's id is below the watermark and has no record (R7), so it will never be decided.
    Expired,
}

pub(crate) struct KnownMember {
    pub(crate) participant: ParticipantId,
    pub(crate) state: MemberProgress,
    /// Failed calls about this transaction.
    pub(crate) failed_calls: Option<FailedCalls>,
    /// The member's own description of its branch, if the member was asked.
    pub(crate) branch: Option<v1::BranchStatus>,
}

impl KnownMember {
    fn new(participant: ParticipantId, state: MemberProgress) -> Self {
        Self {
            participant,
            state,
            failed_calls: None,
            branch: None,
        }
    }
}

pub(crate) enum MemberProgress {
    Unknown,
    NotVoted,
    /// The transaction waits for another member before it asks this one.
    NotAsked,
    Voted {
        vote: Vote,
        ago: Duration,
    },
    /// The member has promised. It last inquired this long ago.
    InDoubt {
        ago: Duration,
    },
    Unacknowledged,
    /// The member has acknowledged the decision, or does not need it.
    Finished,
}

impl Driver {
    /// The bindings of a key in this node's table, one for each client that has used the key.
    pub(crate) fn bindings(&self, key: &IdempotencyKey) -> Result<Vec<KeyBinding>, DriverError> {
        find_binding(&self.shared.replica, key, None, None)
    }

    /// This node's view of a transaction. The leader also asks the members whose vote or acknowledgement is
    /// missing to describe their branches.
    pub(crate) async fn transaction(
        &self,
        transaction: TransactionId,
    ) -> Result<Option<KnownTransaction>, DriverError> {
        let mut known = self.known(transaction).await?;
        if let Some(known) = &mut known
            && self.is_ready()
        {
            self.shared.describe_members(known).await;
        }
        Ok(known)
    }

    /// This node's view of a transaction, without asking the members about their branches. Takes
    /// [`TASK_TIMEOUT`] at most.
    pub(in crate::driver) async fn known(
        &self,
        transaction: TransactionId,
    ) -> Result<Option<KnownTransaction>, DriverError> {
        let shared = &self.shared;
        let progress = shared.progress(transaction).await;
        // Reads the watermark before the record: if the id is already closed and the later read finds no
        // record, there will never be one.
        let horizon = shared.table.horizon()?;
        if let Some(record) = shared.table.record(transaction)? {
            self.requests.in_doubt.remove(transaction);
            let progress = progress.map(|(_, progress)| progress);
            return Ok(Some(shared.decided(transaction, record, progress)));
        }
        let active = progress.and_then(|(started, progress)| undecided(transaction, started, progress));
        let entry = self.requests.in_doubt.get(transaction);
        let in_doubt = entry.map(|entry| in_doubt(transaction, entry));
        Ok(match (active, in_doubt) {
            // The members may have been in doubt long before this leader adopted the transaction.
            (Some(active), Some(in_doubt)) => Some(KnownTransaction {
                since: active.since.max(in_doubt.since),
                ..active
            }),
            (Some(active), None) => Some(active),
            (None, _) if horizon.has_closed(transaction) => Some(KnownTransaction {
                transaction,
                state: TransactionState::Expired,
                since: Duration::ZERO,
                members: Vec::new(),
            }),
            (None, in_doubt) => in_doubt,
        })
    }
}

impl DriverState {
    /// The start time and the progress of an active transaction. None if no task replies within
    /// [`TASK_TIMEOUT`].
    pub(in crate::driver) async fn progress(
        &self,
        transaction: TransactionId,
    ) -> Option<(Instant, TransactionProgress)> {
        let (inspector, progress) = oneshot::channel();
        let started = self.leader.running().get(&transaction).map(|active| {
            active.inbox.send(TaskRequest::Inspect(inspector));
            active.started
        })?;
        let progress = timeout(TASK_TIMEOUT, progress).await.ok()?.ok()?;
        Some((started, progress))
    }

    async fn describe_members(&self, known: &mut KnownTransaction) {
        let (participants, transaction) = (&self.participants, known.transaction);
        let members = known.members.iter_mut();
        let silent = members.filter(|member| {
            matches!(
                member.state,
                MemberProgress::NotVoted | MemberProgress::Unacknowledged
            )
        });
        let asked = silent.map(|member| async move {
            let described = participants.describe_branch(&member.participant, transaction);
            member.branch = described.await;
        });
        join_all(asked).await;
    }

    /// Combines a record with the progress of the task that delivers its decision, if there is one.
    pub(in crate::driver) fn decided(
        &self,
        transaction: TransactionId,
        record: DecisionRecord,
        progress: Option<TransactionProgress>,
    ) -> KnownTransaction {
        let missing = unacknowledged(&record, progress.as_ref());
        let mut failed_calls = progress.map_or_else(BTreeMap::new, failed_deliveries);
        let member = |participant: &ParticipantId| {
            let state = match missing.contains(participant) {
                true => MemberProgress::Unacknowledged,
                false => MemberProgress::Finished,
            };
            KnownMember {
                failed_calls: failed_calls.remove(participant),
                ..KnownMember::new(participant.clone(), state)
            }
        };
        KnownTransaction {
            transaction,
            since: self.time.wall_clock().since(record.decided_at),
            // An abort that was decided without knowing the request records only the members that its
            // initiator knew, so `missing` may name others.
            members: record.members.union(&missing).map(member).collect(),
            state: match missing.is_empty() {
                true => TransactionState::Ended(record.decision),
                false => TransactionState::Completing(record.decision),
            },
        }
    }
}

/// The members that have yet to acknowledge a decision. The task records all acknowledgements together once
/// the last one arrives; until then the record lacks them.
pub(super) fn unacknowledged(record: &DecisionRecord, progress: Option<&TransactionProgress>) -> Members {
    match progress.map(|progress| &progress.phase) {
        Some(TransactionPhase::Completing { unacknowledged, .. }) => unacknowledged.clone(),
        Some(TransactionPhase::Ended { .. }) => Members::new(),
        // No task has reported its progress, or the decision was recorded after the report.
        Some(TransactionPhase::Preparing { .. } | TransactionPhase::Deciding { .. }) | None => {
            record.unacknowledged.clone()
        }
    }
}

/// None if the transaction is decided: the table has its record.
fn undecided(
    transaction: TransactionId,
    started: Instant,
    progress: TransactionProgress,
) -> Option<KnownTransaction> {
    let TransactionProgress {
        phase,
        awaited,
        remaining,
        voted_at,
        mut failed_calls,
        acknowledged: _,
    } = progress;
    let (tally, state) = match phase {
        TransactionPhase::Preparing { tally, .. } => (tally, TransactionState::Voting { remaining }),
        TransactionPhase::Deciding { tally, .. } => (tally, TransactionState::Deciding),
        TransactionPhase::Completing { .. } | TransactionPhase::Ended { .. } => return None,
    };
    let is_voting = matches!(state, TransactionState::Voting { .. });
    // A member may vote more than once, and its last vote counts.
    let voted_at: BTreeMap<ParticipantId, Instant> = voted_at.into_iter().collect();
    let members = tally.votes().map(|(participant, vote)| {
        let state = match vote {
            None if is_voting && !awaited.contains(participant) => MemberProgress::NotAsked,
            None => MemberProgress::NotVoted,
            Some(vote) => MemberProgress::Voted {
                vote: vote.clone(),
                ago: voted_at
                    .get(participant)
                    .map(Instant::elapsed)
                    .unwrap_or_default(),
            },
        };
        KnownMember {
            failed_calls: failed_calls.remove(participant),
            ..KnownMember::new(participant.clone(), state)
        }
    });
    Some(KnownTransaction {
        transaction,
        state,
        since: started.elapsed(),
        members: members.collect(),
    })
}

/// The failed deliveries of the decision. If the decision was recorded after the task had replied, its failed
/// calls are Prepare calls, and are left out.
fn failed_deliveries(progress: TransactionProgress) -> BTreeMap<ParticipantId, FailedCalls> {
    match progress.phase {
        TransactionPhase::Preparing { .. } | TransactionPhase::Deciding { .. } => BTreeMap::new(),
        TransactionPhase::Completing { .. } | TransactionPhase::Ended { .. } => progress.failed_calls,
    }
}

fn in_doubt(transaction: TransactionId, entry: InDoubtTransaction) -> KnownTransaction {
    let member = |participant: &ParticipantId| {
        let state = match entry.inquired.get(participant) {
            Some(at) => MemberProgress::InDoubt { ago: at.elapsed() },
            None => MemberProgress::Unknown,
        };
        KnownMember::new(participant.clone(), state)
    };
    KnownTransaction {
        transaction,
        state: TransactionState::InDoubt,
        since: entry.since.elapsed(),
        members: entry.members.iter().map(member).collect(),
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Tally, Timestamp};
    use unanimo_proto::ErrorReason;

    use super::*;
    use crate::driver::participant_calls::Failure;

    #[test]
    fn a_failed_prepare_is_not_a_failed_delivery() {
        let bank: ParticipantId = "bank".parse().unwrap();
        let members = Members::from([bank.clone()]);
        let failed = FailedCalls {
            count: 1,
            failure: Failure::Errors,
            last_error: String::new(),
            reason: ErrorReason::BadState.as_str().to_owned(),
        };
        let deliveries = |phase| {
            failed_deliveries(TransactionProgress {
                awaited: Members::new(),
                phase,
                remaining: Duration::ZERO,
                voted_at: Vec::new(),
                failed_calls: BTreeMap::from([(bank.clone(), failed.clone())]),
                acknowledged: None,
            })
        };
        let voting = TransactionPhase::Preparing {
            tally: Tally::new(&members),
            deadline: Timestamp::default(),
        };
        assert!(deliveries(voting).is_empty());
        let completing = TransactionPhase::Completing {
            decision: Decision::Commit,
            unacknowledged: members,
        };
        assert!(deliveries(completing).contains_key(&bank));
    }
}
