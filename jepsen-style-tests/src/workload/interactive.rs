//! Executes interactive transactions, including those whose clients crash.

use std::time::Duration;

use tokio::time::timeout;
use unanimo_client::{CommitError, Decision, InteractiveTransaction};

use super::executor::{Outcome, outcome_of, to_wire, unanswered_outcome};
use super::{ClientCrash, Executor};
use crate::history::{Action, Answer, CLIENT_CANCELLED, Step, Tx};
use crate::wire::ExecuteRequest;
use crate::wire::store_client::StoreClient;

/// Divides the operation timeout to give an interactive transaction's deadline: 5 s for a timeout of 10 s.
const DEADLINE_DIVISOR: u32 = 2;
/// Deadline of a transaction whose client crashes. Short, because other clients wait for its locks until
/// then.
const ABANDONED_DEADLINE: Duration = Duration::from_millis(500);
/// Divides the operation timeout to give the timeout of one call to a participant: 2 s for a timeout of 10 s.
const CALL_DIVISOR: u32 = 5;

impl Executor {
    /// Executes `Begin`, the calls and `Commit`, or the part before the client crashes.
    pub(super) async fn interact(
        &self,
        transaction: &mut Option<Tx>,
        steps: &mut [Step],
        crash: Option<ClientCrash>,
    ) -> Outcome {
        let (deadline, is_abandoned) = match crash {
            Some(ClientCrash::AfterBegin | ClientCrash::AfterCalls) => (ABANDONED_DEADLINE, true),
            Some(ClientCrash::Unanswered(_)) | None => (self.timeout / DEADLINE_DIVISOR, false),
        };
        let interactive = match self.client.begin(deadline).await {
            Ok(interactive) => interactive,
            // The short deadline may expire on a busy machine, or while the cluster has no leader.
            Err(error) if is_abandoned => {
                return Outcome::Fail(None, format!("{CLIENT_CANCELLED} before it began: {error}"));
            }
            // A definite failure: even if the coordinator has generated an id, no participant has joined.
            Err(error) => return Outcome::Fail(None, error.to_string()),
        };
        *transaction = Some(Tx(interactive.transaction()));
        if crash == Some(ClientCrash::AfterBegin) {
            return abandon(interactive, "after begin");
        }
        let called = self.execute(&interactive, steps).await;
        if crash == Some(ClientCrash::AfterCalls) {
            return abandon(interactive, "after its calls");
        }
        if let Err(error) = called {
            return give_up(interactive, self.timeout, error).await;
        }
        let committed = commit(interactive, self.timeout);
        match crash {
            Some(ClientCrash::Unanswered(after)) => timeout(after, committed)
                .await
                .unwrap_or_else(|_| unanswered_outcome()),
            Some(ClientCrash::AfterBegin | ClientCrash::AfterCalls) | None => committed.await,
        }
    }

    /// Executes the steps in order. Consecutive steps at one participant are one call.
    async fn execute(&self, transaction: &InteractiveTransaction, steps: &mut [Step]) -> Result<(), String> {
        for visit in steps.chunk_by_mut(|one, next| one.participant == next.participant) {
            let participant = &visit[0].participant;
            let Some(channel) = self.stores.get(participant) else {
                return Err(format!("there is no participant {participant}"));
            };
            let wire_steps = visit.iter().map(to_wire).collect();
            let mut request = tonic::Request::new(ExecuteRequest { steps: wire_steps });
            request.set_timeout(self.timeout / CALL_DIVISOR);
            let mut store = StoreClient::new(transaction.channel(channel.clone()));
            let reply = store
                .execute(request)
                .await
                .map_err(|status| format!("{participant}: {status}"))?;
            let mut cells = reply.into_inner().read.into_iter();
            for step in visit {
                if let Action::Read { number, list } = &mut step.action {
                    let cell = cells.next().ok_or("the reply lacks a read")?;
                    (*number, *list) = (Some(cell.number), Some(cell.list));
                }
            }
        }
        Ok(())
    }
}

/// Abandons the transaction, which is a definite failure, because it cannot commit without a Commit request.
/// The participants release their locks at its deadline.
fn abandon(transaction: InteractiveTransaction, when: &str) -> Outcome {
    // Dropping the transaction would send an Abort, which a crashed client cannot send.
    std::mem::forget(transaction);
    Outcome::Fail(None, format!("{CLIENT_CANCELLED} {when}"))
}

async fn commit(transaction: InteractiveTransaction, timeout: Duration) -> Outcome {
    match transaction.commit(timeout).await {
        Ok(decision) => outcome_of(decision),
        Err(error @ (CommitError::Unknown { .. } | CommitError::Expired { .. })) => {
            Outcome::Info(error.to_string())
        }
        Err(error) => Outcome::Fail(None, error.to_string()),
    }
}

/// Aborts the transaction. Without a Commit request it cannot commit, even if the abort fails. If the cluster
/// nevertheless answers Commit, the history records a failure with that answer, which the checkers flag.
async fn give_up(transaction: InteractiveTransaction, timeout: Duration, error: String) -> Outcome {
    outcome_after_abort(transaction.abort(timeout).await.ok(), error)
}

fn outcome_after_abort(decision: Option<Decision>, error: String) -> Outcome {
    match decision {
        Some(Decision::Commit) => Outcome::Fail(
            Some(Answer::Committed),
            format!("committed without a request; {error}"),
        ),
        Some(Decision::Abort(reason)) => Outcome::Fail(Some(Answer::Aborted(reason.to_string())), error),
        None => Outcome::Fail(None, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_without_a_request_is_a_failure_with_that_answer() {
        let failed = || "p1: unavailable".to_owned();
        let committed = outcome_after_abort(Some(Decision::Commit), failed());
        assert!(matches!(committed, Outcome::Fail(Some(Answer::Committed), _)));
        let aborted = outcome_after_abort(
            Some(Decision::Abort(unanimo_core::AbortReason::Requested)),
            failed(),
        );
        assert!(matches!(aborted, Outcome::Fail(Some(Answer::Aborted(_)), _)));
        assert!(matches!(
            outcome_after_abort(None, failed()),
            Outcome::Fail(None, _)
        ));
    }
}
