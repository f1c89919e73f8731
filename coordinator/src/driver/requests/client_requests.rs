//! Client requests: commit or abort a transaction, or query its outcome.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use unanimo_core::coordinator::{
    self, AbortStep, AnswerWhen, CommitRequest, CommitStep, Freshness, OutcomeStep,
};
use unanimo_core::table::Proposal;
use unanimo_core::{
    Decision, Members, PromiseReports, Request, RequestHash, Transaction, TransactionId, TransactionInput,
};
use unanimo_trace::Span;

use crate::driver::admission::Place;
use crate::driver::participant_calls::{FanOut, MemberCall, Messages};
use crate::driver::state::active_transactions::{ActiveTransaction, TransactionResult};
use crate::driver::state::inbox::TaskRequest;
use crate::driver::transaction::{NewTransaction, StartResult};
use crate::driver::transaction_usage::InFlightSlot;
use crate::driver::{Driver, DriverError};

/// How long a repeated abort waits for participants that it names for the first time.
const LATE_ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The initiator's choices of how long a transaction and its answer may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) voting_timeout: Duration,
    pub(crate) answer_when: AnswerWhen,
}

impl Driver {
    /// Runs a one-shot request, or joins the active transaction of the same request, and waits for the
    /// decision (R12).
    pub(crate) async fn submit(
        &self,
        transaction: TransactionId,
        request: &Request,
        timing: Timing,
    ) -> Result<Decision, DriverError> {
        let request = CommitRequest::one_shot(transaction, request);
        self.join_or_start(request, timing, None).await
    }

    /// Commits an interactive transaction.
    pub(crate) async fn commit(
        &self,
        request: CommitRequest<'_>,
        timing: Timing,
    ) -> Result<Decision, DriverError> {
        self.join_or_start(request, timing, None).await
    }

    /// Aborts a transaction unless it is decided, and returns the recorded decision.
    pub(crate) async fn abort(
        &self,
        transaction: TransactionId,
        members: Members,
    ) -> Result<Decision, DriverError> {
        let shared = &self.shared;
        let mut freshness = Freshness::Applied;
        loop {
            let term = shared.leader.term()?;
            let now = shared.time.wall_clock();
            match coordinator::abort(&**shared, transaction, &members, now, freshness)? {
                AbortStep::Answer(decision) => {
                    let late = coordinator::late_members(&**shared, transaction, &members)?;
                    if !late.is_empty() {
                        Box::pin(self.deliver_once(transaction, &decision, late, term)).await;
                    }
                    return Ok(decision);
                }
                AbortStep::ReadBarrier => freshness = shared.confirm_leadership().await?,
                AbortStep::AbortActive => {
                    if let Some(decision) = self.abort_active(transaction).await {
                        return decision;
                    }
                }
                AbortStep::Decide(proposal) => return self.decide_abort(proposal, term).await,
            }
        }
    }

    /// Sends a recorded abort to participants that its record lacks. One that misses it releases its work at
    /// the deadline.
    async fn deliver_once(
        &self,
        transaction: TransactionId,
        decision: &Decision,
        members: Members,
        term: u64,
    ) {
        let deadline = Instant::now() + LATE_ABORT_TIMEOUT;
        let messages = Messages {
            transaction,
            members: members.clone(),
            request_hash: RequestHash::NONE,
            deadline,
            epoch: term,
            watermark: None,
            answer_when: AnswerWhen::Decided,
            span: Span::current(),
        };
        let mut calls = FanOut::new(&self.shared.participants, messages);
        calls.begin();
        for member in members {
            let decision = decision.clone();
            calls.call(member, MemberCall::Deliver { decision });
        }
        while !calls.is_done() && timeout_at(deadline, calls.ready()).await.is_ok() {
            calls.take();
        }
    }

    /// Asks an active transaction's task to abort, and returns the decision. None if the task has already
    /// ended, with or without a decision.
    pub(in crate::driver) async fn abort_active(
        &self,
        transaction: TransactionId,
    ) -> Option<Result<Decision, DriverError>> {
        let active = Arc::clone(self.shared.leader.running().get(&transaction)?);
        active
            .inbox
            .send(TaskRequest::Input(TransactionInput::AbortRequested));
        Some(wait_for_decision(transaction, &active).await)
    }

    async fn decide_abort(&self, proposal: Proposal, term: u64) -> Result<Decision, DriverError> {
        self.shared.leader.running().check_not_handing_over()?;
        let transaction = proposal.transaction;
        let no_votes = PromiseReports::default();
        let outcome = self.shared.decide(proposal, &no_votes).await?;
        self.shared.deliver_without_votes(transaction, outcome, term)
    }

    /// Reads the decision from this node's table; if there is none, reads again after a read barrier. None if
    /// the transaction is undecided.
    pub(crate) async fn outcome(&self, transaction: TransactionId) -> Result<Option<Decision>, DriverError> {
        let mut freshness = Freshness::Applied;
        loop {
            match coordinator::outcome(&*self.shared, transaction, freshness)? {
                OutcomeStep::Answer(decision) => return Ok(Some(decision)),
                OutcomeStep::ReadBarrier => freshness = self.shared.confirm_leadership().await?,
                OutcomeStep::Undecided => return Ok(None),
            }
        }
    }

    /// Answers from the table, joins the active transaction, or starts one.
    pub(in crate::driver) async fn join_or_start(
        &self,
        request: CommitRequest<'_>,
        timing: Timing,
        slot: Option<InFlightSlot>,
    ) -> Result<Decision, DriverError> {
        let (transaction, asked) = (request.transaction, request.request_hash);
        let mut new = NewTransaction {
            transaction,
            members: request.members().clone(),
            request_hash: asked,
            operation_bytes: request.operation_bytes(),
            voting_timeout: timing.voting_timeout,
            answer_when: timing.answer_when,
            slot,
        };
        let mut freshness = Freshness::Applied;
        let mut has_met_other_request = false;
        loop {
            let term = self.shared.leader.term()?;
            match coordinator::commit(&*self.shared, &request, freshness)? {
                CommitStep::Answer(decision) => return Ok(decision),
                CommitStep::ReadBarrier => {
                    freshness = self.shared.confirm_leadership().await?;
                    continue;
                }
                CommitStep::JoinOrStart => freshness = Freshness::Applied,
            }
            if new.slot.is_none() && !self.shared.leader.runs(transaction) {
                let slot = self
                    .shared
                    .admit_request(&request, &mut new.voting_timeout)
                    .await?;
                let has_waited = slot.place.as_ref().is_some_and(Place::has_waited);
                new.slot = Some(slot);
                if has_waited {
                    continue;
                }
            }
            let begin = |deadline, place: Option<&Place>| match request.operations().zip(place) {
                Some((operations, place)) => {
                    let queued = Transaction::queued(transaction, operations, place.awaited(), deadline);
                    (queued, Vec::new())
                }
                None => request.start(deadline),
            };
            let (active, _repeated) = match self.shared.start_run(&mut new, term, begin)? {
                StartResult::New(active) => (active, None),
                StartResult::Joined(active) => {
                    new.slot = None;
                    let repeated = self.shared.usage.admit_repeated(new.operation_bytes)?;
                    (active, Some(repeated))
                }
            };
            let result = wait_for_decision(transaction, &active).await;
            if active.request_hash == asked {
                return result;
            }
            // Another request was active under the id. If it was decided, the next iteration reads the
            // decision from the table. Otherwise the caller retries.
            match result {
                // The table lacks the decision of an active transaction. Its answer is ready at once, so
                // further iterations would never yield the thread.
                Ok(_) | Err(DriverError::Mismatch { .. }) if has_met_other_request => {
                    return Err(DriverError::Unknown);
                }
                Ok(_) | Err(DriverError::Mismatch { .. }) => has_met_other_request = true,
                Err(error) => return Err(error),
            }
        }
    }
}

async fn wait_for_decision(
    transaction: TransactionId,
    active: &ActiveTransaction,
) -> Result<Decision, DriverError> {
    match *active.answer.wait().await {
        TransactionResult::Decided(ref decision) => Ok(decision.clone()),
        TransactionResult::Mismatch(stored) => Err(DriverError::Mismatch {
            transaction,
            stored,
            asked: active.request_hash,
        }),
        TransactionResult::Expired { watermark } => Err(DriverError::Expired {
            transaction,
            watermark,
        }),
        TransactionResult::PossiblyCommitted => Err(DriverError::PossiblyCommitted { transaction }),
        TransactionResult::Lost => Err(DriverError::Unknown),
    }
}
