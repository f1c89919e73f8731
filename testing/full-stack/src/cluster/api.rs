//! The two ways in which an application reaches the cluster: the client library, and the HTTP gateway. Both
//! give their replies in one form, so that the same workloads and checks apply to both.

use std::time::Duration;

use unanimo_client::{CallError, Client, KeyStatus, Standing, SubmitError};
use unanimo_core::{Decision, Operation, ParticipantId, TransactionId};
use unanimo_proto::ErrorReason;

use super::bank::Branches;
use super::gateway::Gateway;
use super::reply::{Abort, Outcome, Reply};

#[derive(Clone, Copy)]
pub(super) enum Api<'a> {
    Client(&'a Client),
    Gateway(&'a Gateway),
}

impl Api<'_> {
    /// Runs a one-shot transaction under this id.
    pub(super) async fn submit(self, id: TransactionId, branches: &Branches, timeout: Duration) -> Reply {
        match self {
            Self::Client(client) => {
                of_answer(client.submit_for_answer(id, operations(branches), timeout).await)
            }
            Self::Gateway(gateway) => gateway.submit(id, branches, timeout).await,
        }
    }

    /// Asks for the outcome of a transaction.
    pub(super) async fn outcome(self, id: TransactionId, timeout: Duration) -> Reply {
        match self {
            Self::Client(client) => match client.outcome(id, timeout).await {
                Ok(Some(decision)) => Reply::Decided(Outcome::of(id, &decision)),
                Ok(None) => Reply::Undecided,
                Err(error) => of_call_error(error),
            },
            Self::Gateway(gateway) => gateway.look_up(&format!("/{id}"), timeout).await,
        }
    }

    /// Runs attempts under a key. The gateway needs `after` to go on from an abort whose cause does not pass.
    pub(super) async fn run(
        self,
        key: &str,
        after: Option<TransactionId>,
        branches: &Branches,
        timeout: Duration,
    ) -> Reply {
        match self {
            Self::Client(client) => {
                let mut transaction = client.transaction(key).timeout(timeout);
                for (participant, operation) in operations(branches) {
                    transaction = transaction.branch(participant.as_str(), operation);
                }
                transaction.run().await.map_or_else(of_submit_error, of_keyed)
            }
            Self::Gateway(gateway) => gateway.run(key, after, branches, timeout).await,
        }
    }

    /// Asks for the latest attempt under a key.
    pub(super) async fn look_up(self, key: &str, timeout: Duration) -> Reply {
        match self {
            Self::Client(client) => match client.look_up(key, timeout).await {
                Ok(KeyStatus::Decided(outcome)) => of_keyed(outcome),
                Ok(KeyStatus::Undecided(_) | KeyStatus::Unused) => Reply::Undecided,
                Err(error) => of_call_error(error),
            },
            Self::Gateway(gateway) => gateway.look_up(&format!("?key={key}"), timeout).await,
        }
    }
}

pub(super) fn operations(branches: &Branches) -> Vec<(ParticipantId, Operation)> {
    let operations = branches.iter();
    operations
        .map(|(participant, changes)| (participant.clone(), Operation::new(changes.encode())))
        .collect()
}

pub(super) fn of_answer(answer: Result<unanimo_client::Answer, SubmitError>) -> Reply {
    answer.map_or_else(of_submit_error, |answer| {
        Reply::Decided(Outcome {
            results: answer.results,
            unapplied: answer.unapplied,
            ..Outcome::of(answer.transaction, &answer.decision)
        })
    })
}

pub(super) fn of_keyed(outcome: unanimo_client::Outcome) -> Reply {
    let committed = Outcome::of(outcome.transaction(), &Decision::Commit);
    let aborted = |cause, message, is_final| Outcome {
        abort: Some(Abort { cause, message }),
        is_final,
        ..committed.clone()
    };
    Reply::Decided(match outcome {
        unanimo_client::Outcome::Committed(done) => Outcome {
            results: done.results,
            unapplied: done.unapplied,
            ..committed
        },
        unanimo_client::Outcome::Refused(refused) => {
            aborted(refused.refusal.cause(), refused.to_string(), true)
        }
        unanimo_client::Outcome::Failed(failure) => aborted(
            failure.cause,
            failure.message,
            failure.standing == Standing::Final,
        ),
    })
}

pub(super) fn of_submit_error(error: SubmitError) -> Reply {
    match error {
        SubmitError::Refused { reason, .. } => Reply::refused(reason.as_str()),
        SubmitError::Expired { .. } => Reply::Expired,
        SubmitError::Unknown { .. } | SubmitError::KeyUnknown { .. } => Reply::Unknown(error.to_string()),
    }
}

fn of_call_error(error: CallError) -> Reply {
    match error {
        CallError::Refused {
            reason: ErrorReason::Expired,
            ..
        } => Reply::Expired,
        error => Reply::Unknown(error.to_string()),
    }
}
