//! Executes transactions whose keys allow several attempts, and looks up such keys.

use tokio::time::timeout;
use unanimo_client::{
    KeyStatus, Operation, Outcome as KeyOutcome, Output, ParticipantId, SubmitError, TransactionId,
};
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;

use super::Executor;
use super::executor::{NODE_TIMEOUT, Outcome};
use crate::cluster::CLUSTER;
use crate::history::{Answer, FinalAnswer, PendingCall, Tx};

impl Executor {
    /// Runs a transaction under a key, after [insisting](Self::insist) if a node is given. Sets `transaction`
    /// to the attempt that the answer names.
    pub(super) async fn run_attempts(
        &self,
        key: &str,
        branches: Vec<(ParticipantId, Operation)>,
        insists_at: Option<u64>,
        transaction: &mut Option<Tx>,
        pending: &mut PendingCall,
    ) -> Outcome {
        let followed = match insists_at {
            Some(node) => self.insist(key, &branches, node).await,
            None => None,
        };
        let mut request = self.client.transaction(key).timeout(self.timeout);
        for (participant, operation) in branches {
            request = request.branch(participant.as_str(), operation);
        }
        match request.run().await {
            // The request for the next attempt may still be on its way.
            Ok(KeyOutcome::Failed(failure)) if followed == Some(failure.transaction) => {
                Outcome::Info(failure.to_string())
            }
            Ok(outcome) => {
                *transaction = Some(Tx(outcome.transaction()));
                match record(&outcome, pending) {
                    Answer::Committed => Outcome::Ok(Answer::Committed),
                    aborted => Outcome::Fail(Some(aborted), outcome.to_string()),
                }
            }
            Err(error @ SubmitError::Refused { .. }) if followed.is_none() => {
                Outcome::Fail(None, error.to_string())
            }
            Err(error) => Outcome::Info(error.to_string()),
        }
    }

    /// Asks a node for the attempt after the key's current one, and returns the current one. The cluster must
    /// start nothing unless that attempt has aborted and left the key open. The reply is ignored, because the
    /// next call under the key shows what has happened.
    async fn insist(
        &self,
        key: &str,
        branches: &[(ParticipantId, Operation)],
        node: u64,
    ) -> Option<TransactionId> {
        let current = match self.client.look_up(key, NODE_TIMEOUT).await.ok()? {
            KeyStatus::Unused => return None,
            KeyStatus::Undecided(transaction) => transaction,
            KeyStatus::Decided(outcome) => outcome.transaction(),
        };
        let branch = |(participant, operation): &(ParticipantId, Operation)| v1::Branch {
            participant: participant.to_string(),
            operation: operation.to_shared(),
        };
        let request = v1::SubmitRequest {
            cluster: CLUSTER.to_owned(),
            transaction: self.client.new_transaction().to_string(),
            branches: branches.iter().map(branch).collect(),
            idempotency_key: key.to_owned(),
            answer_when: v1::AnswerWhen::Decided.into(),
            attempt: Some(v1::Attempt {
                after: current.to_string(),
                ..v1::Attempt::default()
            }),
            ..v1::SubmitRequest::default()
        };
        let mut coordinator = CoordinatorClient::new(self.channels.get(&node)?.clone());
        drop(timeout(NODE_TIMEOUT, coordinator.submit(request)).await);
        Some(current)
    }

    pub(super) async fn look_up(&self, key: &str, pending: &mut PendingCall) -> Outcome {
        match self.client.look_up(key, self.timeout).await {
            Ok(KeyStatus::Decided(outcome)) => Outcome::Ok(record(&outcome, pending)),
            Ok(KeyStatus::Unused | KeyStatus::Undecided(_)) => Outcome::Ok(Answer::Undecided),
            // A lookup has no effect, so an error is a definite failure.
            Err(error) => Outcome::Fail(None, error.to_string()),
        }
    }
}

/// Records the values of a final outcome, and returns its decision.
fn record(outcome: &KeyOutcome, pending: &mut PendingCall) -> Answer {
    let entry = |(name, value): (&ParticipantId, &Output)| {
        (
            name.to_string(),
            String::from_utf8_lossy(value.as_bytes()).into_owned(),
        )
    };
    let aborted = Answer::Aborted(outcome.to_string());
    let (answer, values) = match outcome {
        KeyOutcome::Committed(done) => (Answer::Committed, done.results.iter().map(entry).collect()),
        KeyOutcome::Refused(refused) => {
            let value = refused.participant.as_ref().zip(refused.refusal.value());
            (aborted, value.into_iter().map(entry).collect())
        }
        KeyOutcome::Failed(_) => return aborted,
    };
    let transaction = Tx(outcome.transaction());
    pending.set_final_answer(FinalAnswer { transaction, values });
    answer
}
