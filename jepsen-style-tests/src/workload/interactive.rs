//! Executes interactive transactions, including those whose clients crash.

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::transport::Channel;
use unanimo_client::{CommitError, Decision, InteractiveTransaction};

use super::executor::{Outcome, outcome_of, to_wire, unanswered_outcome, unless_crashed};
use super::{ClientCrash, Executor};
use crate::history::{Action, Answer, CLIENT_CANCELLED, Step, Tx};
use crate::wire::store_client::StoreClient;
use crate::wire::{ExecuteRequest, Visit};

/// Divides the operation timeout to give an interactive transaction's deadline: 5 s for a timeout of 10 s.
const DEADLINE_DIVISOR: u32 = 2;
/// Deadline of a transaction whose client crashes. Short, because other clients wait for its locks until
/// then.
const ABANDONED_DEADLINE: Duration = Duration::from_millis(500);
/// Divides the operation timeout to give the timeout of one call to a participant: 2 s for a timeout of 10 s.
const CALL_DIVISOR: u32 = 5;
/// One in this many transactions is a chain of nested calls, chosen by the random bits of its id.
const NESTED_IN: u128 = 4;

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
        let committed = unless_crashed(crash, commit(interactive, self.timeout)).await;
        committed.unwrap_or_else(unanswered_outcome)
    }

    /// Executes the steps in order. Consecutive steps at one participant are one visit, and usually one call.
    /// In some transactions the client calls only the first store, and each store calls the next.
    async fn execute(&self, transaction: &InteractiveTransaction, steps: &mut [Step]) -> Result<(), String> {
        let visits = steps.chunk_by(is_same_visit).count();
        // A second visit of a participant would make the chain a cycle.
        let members: BTreeSet<_> = steps.iter().map(|step| &step.participant).collect();
        let is_nested =
            members.len() == visits && transaction.transaction().as_u128().is_multiple_of(NESTED_IN);
        for chain in steps.chunk_by_mut(|one, next| is_nested || is_same_visit(one, next)) {
            let timeout = self.timeout / CALL_DIVISOR * chain.chunk_by(is_same_visit).count() as u32;
            match &self.services {
                Some(services) => services.execute(transaction, chain, timeout).await?,
                None => self.call_store(transaction, chain, timeout).await?,
            }
        }
        Ok(())
    }

    /// Calls the store of the first step, which passes the other visits on. Fills in the values read.
    async fn call_store(
        &self,
        transaction: &InteractiveTransaction,
        chain: &mut [Step],
        timeout: Duration,
    ) -> Result<(), String> {
        let mut onward = Vec::new();
        for visit in chain.chunk_by(is_same_visit) {
            let participant = visit[0].participant.clone();
            onward.push(Visit {
                address: self.store(&participant)?.0.clone(),
                participant,
                steps: visit.iter().map(to_wire).collect(),
            });
        }
        let Visit {
            participant, steps, ..
        } = onward.remove(0);
        let mut request = tonic::Request::new(ExecuteRequest { steps, onward });
        request.set_timeout(timeout);
        let mut store = StoreClient::new(transaction.channel(self.store(&participant)?.1.clone()));
        let reply = store.execute(request).await;
        let reply = reply.map_err(|status| format!("{participant}: {status}"))?;
        let mut cells = reply.into_inner().read.into_iter();
        for step in chain {
            if let Action::Read { number, list } = &mut step.action {
                let cell = cells.next().ok_or("the reply lacks a read")?;
                (*number, *list) = (Some(cell.number), Some(cell.list));
            }
        }
        Ok(())
    }

    fn store(&self, participant: &str) -> Result<&(String, Channel), String> {
        let store = self.stores.get(participant);
        store.ok_or_else(|| format!("there is no participant {participant}"))
    }
}

fn is_same_visit(one: &Step, next: &Step) -> bool {
    one.participant == next.participant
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
