//! Operator commands for individual transactions. [`unanimo_core::coordinator`] decides which transactions
//! may be aborted. No command changes a decision.

use thiserror::Error;
use tokio::time::Instant;
use unanimo_core::coordinator::{self, AbortVotingStep, AnswerWhen, Freshness};
use unanimo_core::table::{Command, Witness};
use unanimo_core::{Decision, Members, ParticipantId, TransactionId, TransactionInput};
use unanimo_trace::Span;

use super::known_transactions::unacknowledged;
use crate::driver::participant_calls::{MemberCall, Messages, is_without_reply, one_line};
use crate::driver::state::DriverState;
use crate::driver::state::inbox::TaskRequest;
use crate::driver::{Driver, DriverError};

/// Why a branch was not settled.
#[derive(Debug, Error)]
pub(crate) enum SettleError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(
        "no decision of transaction {0} is recorded, so no branch can be settled: `unanimo why {0}` shows its state; nothing was done"
    )]
    Undecided(TransactionId),
    #[error(
        "participant {participant} is not a member that transaction {transaction} waits for: `unanimo why {transaction}` shows its state; \
         nothing was done"
    )]
    NotAMember {
        transaction: TransactionId,
        participant: ParticipantId,
    },
    #[error(
        "participant {participant} did not acknowledge the decision: {error}. If it has just retried the decision, or was restarted, \
         repeat the command. If its version does not support this command, its service has to call `Participant::settle_branch`"
    )]
    Refused {
        participant: ParticipantId,
        error: String,
    },
    #[error(
        "participant {participant} does not answer: {error}. Only its acknowledgement ends the delivery of a commit: once the commit is \
         forgotten, the participant would abort its branch. Start it, and repeat the command. If it is permanently gone, see \
         docs/operations/runbook.md, \"Lost or old participant data\""
    )]
    Unreachable {
        participant: ParticipantId,
        error: String,
    },
}

impl Driver {
    /// Aborts a transaction that waits for votes. Returns the recorded decision, which may be a commit.
    pub(crate) async fn abort_voting(&self, transaction: TransactionId) -> Result<Decision, DriverError> {
        let shared = &self.shared;
        let mut freshness = Freshness::Applied;
        loop {
            shared.leader.term()?;
            match coordinator::abort_voting(&**shared, transaction, freshness)? {
                AbortVotingStep::Answer(decision) => return Ok(decision),
                AbortVotingStep::ReadBarrier => freshness = shared.confirm_leadership().await?,
                AbortVotingStep::AbortActive => {
                    if let Some(decision) = self.abort_active(transaction).await {
                        return decision;
                    }
                }
                AbortVotingStep::NotActive => return Err(DriverError::NotVoting { transaction }),
            }
        }
    }

    /// Notifies a member that an operator has applied the decision to the member's data. Returns the
    /// decision. If the member does not answer, an abort counts as acknowledged.
    pub(crate) async fn settle_branch(
        &self,
        transaction: TransactionId,
        participant: ParticipantId,
    ) -> Result<Decision, SettleError> {
        let shared = &self.shared;
        let term = shared.leader.term()?;
        let record = shared.table.record(transaction)?;
        let record = record.ok_or(SettleError::Undecided(transaction))?;
        if !record.members.contains(&participant) {
            // An abort that was decided before its request arrived records only the members that its
            // initiator knew, but the task delivers it to all.
            let progress = shared.progress(transaction).await.map(|(_, progress)| progress);
            if !unacknowledged(&record, progress.as_ref()).contains(&participant) {
                return Err(SettleError::NotAMember {
                    transaction,
                    participant,
                });
            }
        } else if !record.unacknowledged.contains(&participant) {
            // Notifies the task anyway: an earlier settle request may have ended before its log entry was
            // applied, without notifying it.
            shared.end_delivery(transaction, participant, None);
            return Ok(record.decision);
        }
        let messages = Messages {
            transaction,
            members: record.members.clone(),
            request_hash: record.request_hash,
            deadline: Instant::now(),
            epoch: term,
            watermark: shared.participants.watermark(),
            answer_when: AnswerWhen::Decided,
            span: Span::current(),
        };
        let decision = record.decision.clone();
        let call = MemberCall::Deliver { decision };
        let settled = shared.participants.settle(&participant, &call, &messages).await;
        let witness = match settled {
            Ok(TransactionInput::Acknowledged { witness, .. }) => witness,
            Ok(other) => unreachable!("unexpected reply to a delivered decision: {other:?}"),
            Err(error) => {
                let (is_without_reply, error) = (is_without_reply(&error), one_line(&error));
                match (is_without_reply, record.needs_acknowledgements()) {
                    (true, false) => {
                        tracing::warn!(%transaction, %participant, error, "operator ended the delivery of an abort");
                        None
                    }
                    (true, true) => return Err(SettleError::Unreachable { participant, error }),
                    (false, _) => return Err(SettleError::Refused { participant, error }),
                }
            }
        };
        let witnesses = witness.map(|witness| (participant.clone(), witness));
        let acknowledged = Command::Acknowledge {
            transactions: vec![transaction],
            participants: Members::from([participant.clone()]),
            witnesses: witnesses.into_iter().collect(),
        };
        shared.table.propose(acknowledged).await?;
        shared.end_delivery(transaction, participant, witness);
        Ok(record.decision)
    }
}

impl DriverState {
    /// Reports a member's acknowledgement to the transaction's task, which then stops delivering to that
    /// member. Includes the witness, because the task records the acknowledgements of all members again.
    fn end_delivery(&self, transaction: TransactionId, participant: ParticipantId, witness: Option<Witness>) {
        if let Some(active) = self.leader.running().get(&transaction) {
            let acknowledged = TransactionInput::Acknowledged { participant, witness };
            active.inbox.send(TaskRequest::Input(acknowledged));
        }
    }
}
