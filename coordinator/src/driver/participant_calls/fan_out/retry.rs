//! Retries with backoff: a vote is requested until the voting deadline, a decision is delivered until it is
//! acknowledged or left to the sweep. The failures are recorded, so that operators see what a transaction
//! waits for.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tonic::Status;
use unanimo_core::{ParticipantId, TransactionInput};
use unanimo_proto::{ErrorReason, describe, reason_of, retry_after};

use super::attempt::{AddressedCall, Attempt, FailedAttempt};
use super::reply_set::ReplySet;
use crate::driver::participant_calls::call_backoff;
use crate::driver::participant_calls::client::Participants;
use crate::driver::participant_calls::delivery_window::Permit;
use crate::driver::participant_calls::failover::can_fail_over;
use crate::driver::participant_calls::health::{Failure, one_line};
use crate::driver::participant_calls::messages::{MemberCall, Messages};
use crate::metrics::{self, Alarm};

/// Retries a call to one member until it succeeds.
pub(super) struct Retry {
    pub(super) participants: Arc<Participants>,
    pub(super) messages: Messages,
    pub(super) to: AddressedCall,
    /// Receives the notice of a delivery.
    pub(super) notices: Arc<ReplySet>,
    pub(super) failures: TransactionFailures,
}

impl Retry {
    /// Returns None if a delivery is left to the sweep. A Prepare is retried until the future is dropped at
    /// the end of the voting phase. An error does not count as a No, because the member may have voted Yes in
    /// an earlier call and rejected only this one, for example after its limits were lowered.
    pub(super) async fn until_answered(
        self: Box<Self>,
        mut failed: Option<FailedAttempt>,
    ) -> Option<TransactionInput> {
        let mut backoff = call_backoff();
        let mut has_logged_violation = false;
        loop {
            let FailedAttempt { permit, error } = match failed.take() {
                Some(failed) => failed,
                None => {
                    let permit = match self.to.call {
                        MemberCall::Prepare { .. } => None,
                        MemberCall::Deliver { .. } => Some(
                            self.participants
                                .windows
                                .of(&self.to.participant)
                                .acquire()
                                .await?,
                        ),
                    };
                    match self.attempt(permit).await {
                        Ok(input) => return Some(input),
                        Err(failed) => failed,
                    }
                }
            };
            self.report(&error, &mut has_logged_violation);
            // The failure is not reported to the delivery window, because the participant may answer at
            // another address.
            if can_fail_over(&error) {
                continue;
            }
            let delay = backoff.next_delay();
            let Some(permit) = permit else {
                sleep(retry_after(&error).unwrap_or(delay)).await;
                continue;
            };
            if rejects_only_this_call(&error) {
                permit.note_reply();
            } else {
                permit.note_no_reply();
            }
            let window = self.participants.windows.of(&self.to.participant);
            if self.participants.transaction_usage.is_over_completing_limit() {
                window.leave_to_sweep();
                return None;
            }
            // Skips the backoff for an unreachable participant, because the delivery window paces the probes.
            if !window.is_unreachable() {
                sleep(delay).await;
            }
        }
    }

    /// Makes one attempt. Skips a delivery if the participant's data is lost, because an operator has settled
    /// its branches.
    async fn attempt(&self, permit: Option<Permit>) -> Result<TransactionInput, FailedAttempt> {
        let (participants, messages, to) = (&*self.participants, &self.messages, &self.to);
        let is_skipped = match to.call {
            MemberCall::Prepare { .. } => Ok(false),
            MemberCall::Deliver { .. } => participants.is_lost(&to.participant),
        };
        match is_skipped {
            Ok(false) => {}
            Ok(true) => {
                if let Some(permit) = permit {
                    permit.note_reply();
                }
                return Ok(TransactionInput::Acknowledged {
                    participant: to.participant.clone(),
                    witness: None,
                });
            }
            Err(error) => return Err(FailedAttempt { permit, error }),
        }
        let attempt = Attempt::begin(participants, messages, to, permit)?;
        let message = || attempt.message(participants, messages, to);
        let on_notice = self.notices.notice_handler(messages, to);
        let answer = attempt.connection().call(message, on_notice).await;
        attempt.finish(participants, to, answer)
    }

    /// Counts and logs a failure. A violation is logged once, because it repeats until an operator acts.
    fn report(&self, error: &Status, has_logged_violation: &mut bool) {
        let (tx, participant) = (self.messages.transaction, &self.to.participant);
        self.failures.add(participant, error);
        match &self.to.call {
            MemberCall::Prepare { .. } => {
                tracing::debug!(transaction = %tx, %participant, error = describe(error), "Prepare failed; retrying until the voting deadline");
            }
            MemberCall::Deliver { decision } if reason_of(error) == Some(ErrorReason::Violation) => {
                metrics::count_alarm(Alarm::DecisionRefused);
                if std::mem::replace(has_logged_violation, true) {
                    return;
                }
                tracing::error!(
                    transaction = %tx, %participant, %decision, error = describe(error),
                    "participant rejected the recorded decision; retrying. After the loss of a cluster, a refused Commit is harmless if \
                     the participant only read; see docs/operations/runbook.md, \"Alarms\""
                );
            }
            MemberCall::Deliver { decision } => {
                tracing::debug!(transaction = %tx, %participant, %decision, error = describe(error), "delivery failed; retrying");
            }
        }
    }
}

/// Whether the participant is reachable and may accept other calls.
fn rejects_only_this_call(error: &Status) -> bool {
    matches!(
        reason_of(error),
        Some(
            ErrorReason::Malformed
                | ErrorReason::Violation
                | ErrorReason::RequestMismatch
                | ErrorReason::Expired
                | ErrorReason::Overloaded
                // The participant keeps the decision until an operator has repaired the branch.
                | ErrorReason::BadState
        )
    )
}

/// Failed calls to one member of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct FailedCalls {
    pub(crate) count: u32,
    /// The kind of the last failure.
    pub(crate) failure: Failure,
    pub(crate) last_error: String,
    /// The reason of the last refusal, or the status code of another error.
    pub(crate) reason: String,
}

/// The failed calls of one transaction, by member. Shared by its retries.
#[derive(Clone, Default)]
pub(super) struct TransactionFailures(Arc<Mutex<BTreeMap<ParticipantId, FailedCalls>>>);

impl TransactionFailures {
    pub(super) fn add(&self, participant: &ParticipantId, error: &Status) {
        let reason = match reason_of(error) {
            Some(reason) => reason.as_str().to_owned(),
            None => format!("{:?}", error.code()),
        };
        let mut known = self.lock();
        let count = known.get(participant).map_or(0, |failed| failed.count);
        let failed = FailedCalls {
            count: count.saturating_add(1),
            failure: Failure::of(error),
            last_error: one_line(error),
            reason,
        };
        known.insert(participant.clone(), failed);
    }

    pub(super) fn list(&self) -> BTreeMap<ParticipantId, FailedCalls> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ParticipantId, FailedCalls>> {
        self.0.lock()
    }
}
