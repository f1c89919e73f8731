//! The client of the services that run beside agents. `service/main.go` has the other side.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::RequestBuilder;
use serde::Deserialize;
use serde_json::json;
use unanimo_client::InteractiveTransaction;
use unanimo_core::error_chain;

use crate::history::{Action, Step};

/// Makes requests to the services. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Services {
    http: reqwest::Client,
    /// By the name of the participant.
    addresses: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Executed {
    steps: Vec<Step>,
}

impl Services {
    pub(super) fn new(http: reqwest::Client, addresses: BTreeMap<String, String>) -> Self {
        Self { http, addresses }
    }

    /// The names of the services' participants.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.addresses.keys().map(String::as_str)
    }

    /// A request to the service of a participant.
    pub(crate) fn post(&self, participant: &str, path: &str) -> Result<RequestBuilder, String> {
        let address = self.addresses.get(participant);
        let address = address.ok_or_else(|| format!("there is no participant {participant}"))?;
        Ok(self.http.post(format!("http://{address}{path}")))
    }

    /// Calls the service of the first step, which passes the steps of other participants on. Fills in the
    /// values read.
    pub(crate) async fn execute(
        &self,
        transaction: &InteractiveTransaction,
        steps: &mut [Step],
        timeout: Duration,
    ) -> Result<(), String> {
        let name = steps.first().ok_or("a call needs a step")?.participant.clone();
        let failed = |error: &(dyn std::error::Error + 'static)| format!("{name}: {}", error_chain(error));
        let call = json!({"transaction": transaction.transaction().to_string(), "steps": steps});
        let request = self.post(&name, "/execute")?.json(&call).timeout(timeout);
        let reply = transaction.send(request).await.map_err(|error| failed(&error))?;
        let status = reply.status();
        let body = reply.text().await.map_err(|error| failed(&error))?;
        match serde_json::from_str::<Executed>(&body) {
            Ok(executed) if status.is_success() && executed.steps.len() == steps.len() => {
                // The history keeps what the client has asked for, whatever the service says it has done.
                let reads = steps.iter_mut().zip(executed.steps);
                for (step, done) in reads.filter(|(step, _)| step.action == Action::read()) {
                    step.action = done.action;
                }
                Ok(())
            }
            _ => Err(format!("{name}: {status}: {}", body.trim())),
        }
    }
}
