//! Executes operations through the services that run beside agents.
//!
//! An agent runs no operations, so every transaction is interactive on the wire. A call that a workload has
//! meant as one-shot goes to a service as a whole, and the SDK initiates it through the nodes' HTTP gateway.
//! The rig initiates the others with the Rust client, so that it can crash at each point.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use unanimo_core::error_chain;

use super::Executor;
use super::executor::Outcome;
use crate::cluster::Services;
use crate::history::{Answer, FinalAnswer, PendingCall, Step, Tx};

/// Pause after a refused connection, which would otherwise make a client spin.
const BACKOFF: Duration = Duration::from_millis(20);

/// What the SDK has told the service.
#[derive(Deserialize)]
struct SdkAnswer {
    outcome: SdkOutcome,
    transaction: Option<Tx>,
    /// By participant: the runs that have committed, or the value of a refusal.
    #[serde(default)]
    values: BTreeMap<String, String>,
    #[serde(default)]
    error: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SdkOutcome {
    Committed,
    /// An abort that is final for its key.
    Refused,
    /// Any other abort that the cluster has decided.
    Aborted,
    /// The call has committed nothing.
    Failed,
    Unknown,
}

impl Executor {
    /// Has the service of the first step run a transaction. Sets `transaction` to the id in the answer.
    pub(super) async fn transact_at_service(
        &self,
        services: &Services,
        (key, steps): (Option<&str>, &[Step]),
        transaction: &mut Option<Tx>,
        pending: &mut PendingCall,
    ) -> Outcome {
        let initiator = steps.first().map_or("", |step| &step.participant);
        let request = json!({"key": key, "steps": steps});
        let answer = self.ask(services, initiator, "/transact", &request).await;
        // Under a key, an attempt without a decision says nothing about the attempt that holds the key.
        if key.is_none() || answer.decision().is_some() {
            *transaction = answer.transaction;
        }
        if key.is_some() {
            answer.record_if_final(pending);
        }
        match answer.decision() {
            Some(Answer::Committed) => Outcome::Ok(Answer::Committed),
            None if answer.outcome == SdkOutcome::Unknown => Outcome::Info(answer.error),
            decision => Outcome::Fail(decision, answer.error),
        }
    }

    pub(super) async fn look_up_at_service(
        &self,
        services: &Services,
        key: &str,
        pending: &mut PendingCall,
    ) -> Outcome {
        let asked = services.names().cycle().nth(key.len()).unwrap_or_default();
        let answer = self.ask(services, asked, "/look-up", &json!({"key": key})).await;
        answer.record_if_final(pending);
        match answer.decision() {
            Some(decision) => Outcome::Ok(decision),
            None if answer.outcome == SdkOutcome::Unknown => Outcome::Ok(Answer::Undecided),
            // A lookup has no effect, so an error is a definite failure.
            None => Outcome::Fail(None, answer.error),
        }
    }

    async fn ask(&self, services: &Services, participant: &str, path: &str, request: &Value) -> SdkAnswer {
        let without_answer = |outcome, error| SdkAnswer {
            outcome,
            transaction: None,
            values: BTreeMap::new(),
            error,
        };
        let request = match services.post(participant, path) {
            Ok(post) => post.json(request).timeout(self.timeout),
            Err(error) => return without_answer(SdkOutcome::Failed, error),
        };
        match async { request.send().await?.error_for_status()?.json().await }.await {
            Ok(answer) => answer,
            Err(error) if error.is_connect() => {
                tokio::time::sleep(BACKOFF).await;
                without_answer(SdkOutcome::Failed, error_chain(&error))
            }
            Err(error) if path == "/look-up" => without_answer(SdkOutcome::Failed, error_chain(&error)),
            Err(error) => without_answer(SdkOutcome::Unknown, error_chain(&error)),
        }
    }
}

impl SdkAnswer {
    fn decision(&self) -> Option<Answer> {
        match self.outcome {
            SdkOutcome::Committed => Some(Answer::Committed),
            SdkOutcome::Refused | SdkOutcome::Aborted => Some(Answer::Aborted(self.error.clone())),
            SdkOutcome::Failed | SdkOutcome::Unknown => None,
        }
    }

    fn record_if_final(&self, pending: &mut PendingCall) {
        if let (SdkOutcome::Committed | SdkOutcome::Refused, Some(transaction)) =
            (self.outcome, self.transaction)
        {
            let values = self.values.clone();
            pending.set_final_answer(FinalAnswer { transaction, values });
        }
    }
}
