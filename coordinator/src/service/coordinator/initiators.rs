//! The calls of initiators: submit, commit, abort, and the query of an outcome.
//!
//! Each call is parsed and checked at the node that it reaches, and runs on the leader. A call with an
//! idempotency key may be answered with the outcome of another transaction: the one to which the key is bound.

use tonic::{Extensions, Request, Response, Status};
use unanimo_core::attempt::{self, Attempt};
use unanimo_core::coordinator::{AnswerWhen, ClientKey, CommitRequest, KeyedRequest};
use unanimo_core::{
    AbortReason, Cause, Decision, IdempotencyKey, Members, Operations, Output, Reason, Receipts,
    RequestError, TransactionId, Vote, access,
};
use unanimo_proto::identity::check_pinned;
use unanimo_proto::v1::get_outcome_reply::Known;
use unanimo_proto::{
    ErrorReason, MalformedMessage, Outcome, check_cluster, initiator_vote_from_wire, known_members,
    members_from_wire, operation_branches, receipts_from_wire, refusal, transaction_from_wire, v1,
    whole_milliseconds,
};
use unanimo_transport::Deadline;

use super::CoordinatorService;
use crate::driver::{DecidedAttempt, DriverError, Timing};
use crate::service::access::{check_may_use_keys, check_participants, client, holder, may_read_values};
use crate::service::{GrpcResult, LeaderClient};

/// Limit of the calls in the receipts of a transaction, which the worker thread copies several times.
const MAX_RECEIPT_CALLS: usize = 65_536;
/// The memory of such a call once it is decoded and parsed. On the wire it has about ten bytes.
const RECEIPT_CALL_BYTES: usize = 128;

/// The key of a call, and the aborted attempt that the call follows.
struct KeyUse {
    key: ClientKey,
    after: Option<TransactionId>,
}

impl KeyUse {
    fn parse(
        key: &str,
        attempt: Option<&v1::Attempt>,
        caller: &Extensions,
    ) -> Result<Option<Self>, MalformedMessage> {
        if key.is_empty() {
            let field = "idempotency_key";
            return attempt.map_or(Ok(None), |_| Err(MalformedMessage::Missing { field }));
        }
        let key = ClientKey {
            key: IdempotencyKey::new(key)?,
            client: client(caller).cloned(),
            holder: holder(caller),
        };
        let after = attempt
            .map(|attempt| attempt.after.as_str())
            .filter(|after| !after.is_empty());
        let after = after.map(transaction_from_wire).transpose()?;
        Ok(Some(Self { key, after }))
    }
}

/// Refuses a list that no configuration allows, before it is parsed.
fn check_count<T>(members: &[T]) -> Result<(), Status> {
    let limit = unanimo_core::Limits::default().members;
    match members.len() <= limit {
        true => Ok(()),
        false => Err(malformed(RequestError::TooManyBranches { limit })),
    }
}

/// Returns the number of calls in the receipts.
fn check_counts(commit: &v1::CommitTransactionRequest) -> Result<usize, Status> {
    check_count(&commit.participants)?;
    check_count(&commit.branches)?;
    let calls: usize = commit.receipts.values().map(|receipt| receipt.calls.len()).sum();
    match calls <= MAX_RECEIPT_CALLS {
        true => Ok(calls),
        false => Err(malformed(format!(
            "the receipts have {calls} calls, the limit is {MAX_RECEIPT_CALLS}; split the transaction"
        ))),
    }
}

/// The operations in a `Commit`, each for one of its members.
fn operations_for(members: &Members, branches: Vec<v1::Branch>) -> Result<Operations, Status> {
    let mut operations = Operations::new();
    for (participant, operation) in operation_branches(branches)? {
        if !members.contains(&participant) || operations.insert(participant.clone(), operation).is_some() {
            return Err(malformed(format!(
                "branches: {participant} is named twice, or is missing in participants"
            )));
        }
    }
    Ok(operations)
}

impl CoordinatorService {
    pub(super) async fn answer_submit(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> GrpcResult<v1::SubmitReply> {
        let message = request.get_ref();
        check_cluster(&self.cluster, &message.cluster)?;
        let transaction = transaction_from_wire(&message.transaction)?;
        check_count(&message.branches)?;
        let key = KeyUse::parse(
            &message.idempotency_key,
            message.attempt.as_ref(),
            request.extensions(),
        )?;
        if !self.driver.is_ready() {
            let submit = async |mut leader: LeaderClient, request| leader.submit(request).await;
            return self.forwarder.forward(request, submit).await;
        }
        check_pinned(self.driver.settings(), &message.identity)?;
        let (_, caller, message) = request.into_parts();
        let timing = self.timing(
            message.voting_timeout_ms,
            message.answer_when(),
            message.attempt.as_ref(),
        );
        // Parsed with the highest limits that any configuration allows, because this node's limits apply only
        // to new requests, not to retries. The driver enforces this node's limits.
        let work = unanimo_core::Request::new(
            operation_branches(message.branches)?,
            unanimo_core::Limits::default(),
        )
        .map_err(malformed)?
        .share_members(known_members);
        check_participants(access::Call::Submit, &caller, work.members())?;
        let decided = match key {
            None => DecidedAttempt::only(transaction, self.driver.submit(transaction, &work, timing).await?),
            Some(key) => {
                let attempt = message
                    .attempt
                    .as_ref()
                    .map_or(Attempt::Only, |_| Attempt::OneShot);
                self.run_with_key(key, CommitRequest::one_shot(transaction, &work), attempt, timing)
                    .await?
            }
        };
        Ok(Response::new(v1::SubmitReply {
            cluster: self.cluster.as_str().into(),
            identity: self.identity_to_pin(),
            transaction: decided.transaction.into(),
            key_state: message.attempt.map(|_| key_state(&decided)),
            outcome: Some(self.outcome(decided, timing.answer_when, &caller).await?),
            voting_timeout_ms: whole_milliseconds(timing.voting_timeout),
        }))
    }

    pub(super) async fn answer_commit(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> GrpcResult<v1::CommitTransactionReply> {
        let (message, caller) = (request.get_ref(), request.extensions());
        check_cluster(&self.cluster, &message.cluster)?;
        let transaction = transaction_from_wire(&message.transaction)?;
        let _receipts = self.reserve(check_counts(message)? * RECEIPT_CALL_BYTES)?;
        let members = members_from_wire("participants", &message.participants)?;
        let receipts = receipts_from_wire(&message.receipts, &members)?;
        let operations = operations_for(&members, message.branches.clone())?;
        let key = KeyUse::parse(&message.idempotency_key, message.attempt.as_ref(), caller)?;
        let result = message
            .attempt
            .as_ref()
            .and_then(|attempt| attempt.result.clone());
        Output::check_size(result.as_ref().map_or(0, |result| result.len())).map_err(malformed)?;
        check_participants(access::Call::Commit, caller, &members)?;
        if !self.driver.is_ready() {
            let commit = async |mut leader: LeaderClient, request| leader.commit(request).await;
            return self.forwarder.forward(request, commit).await;
        }
        check_pinned(self.driver.settings(), &message.identity)?;
        let timing = self.timing(
            message.voting_timeout_ms,
            message.answer_when(),
            message.attempt.as_ref(),
        );
        // Frees the decoded receipts before the wait.
        let (_, caller, _) = request.into_parts();
        let has_key = key.is_some();
        let work = CommitRequest::mixed(transaction, &members, &receipts, &operations);
        let decided = match key {
            None => DecidedAttempt::only(transaction, self.driver.commit(work, timing).await?),
            Some(key) => {
                let (members, vote) = (members.clone(), initiator_vote_from_wire(result, None));
                self.run_with_key(key, work, Attempt::Interactive { members, vote }, timing)
                    .await?
            }
        };
        Ok(Response::new(v1::CommitTransactionReply {
            cluster: self.cluster.as_str().into(),
            identity: self.identity_to_pin(),
            transaction: decided.transaction.into(),
            key_state: has_key.then(|| key_state(&decided)),
            outcome: Some(self.outcome(decided, timing.answer_when, &caller).await?),
            voting_timeout_ms: whole_milliseconds(timing.voting_timeout),
        }))
    }

    pub(super) async fn answer_abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> GrpcResult<v1::AbortTransactionReply> {
        let (message, caller) = (request.get_ref(), request.extensions());
        check_cluster(&self.cluster, &message.cluster)?;
        let transaction = transaction_from_wire(&message.transaction)?;
        check_count(&message.participants)?;
        let members = match message.participants.as_slice() {
            [] => Members::new(),
            named => members_from_wire("participants", named)?,
        };
        let key = KeyUse::parse(&message.idempotency_key, message.attempt.as_ref(), caller)?;
        check_participants(access::Call::Abort, caller, &members)?;
        if !self.driver.is_ready() {
            let abort = async |mut leader: LeaderClient, request| leader.abort(request).await;
            return self.forwarder.forward(request, abort).await;
        }
        check_pinned(self.driver.settings(), &message.identity)?;
        let has_key = key.is_some();
        let decided = match key {
            None => DecidedAttempt::only(transaction, self.driver.abort(transaction, members).await?),
            Some(key) => {
                let (vote, no_receipts) = (initiator_refusal(message.attempt.as_ref())?, Receipts::new());
                let work = CommitRequest::interactive(transaction, &members, &no_receipts);
                let timing = self.timing(0, v1::AnswerWhen::Unspecified, message.attempt.as_ref());
                let members = members.clone();
                self.run_with_key(key, work, Attempt::Interactive { members, vote }, timing)
                    .await?
            }
        };
        Ok(Response::new(v1::AbortTransactionReply {
            cluster: self.cluster.as_str().into(),
            identity: self.identity_to_pin(),
            transaction: decided.transaction.into(),
            key_state: has_key.then(|| key_state(&decided)),
            outcome: Some(self.outcome(decided, AnswerWhen::Applied, caller).await?),
        }))
    }

    pub(super) async fn answer_query(
        &self,
        request: Request<v1::GetOutcomeRequest>,
    ) -> GrpcResult<v1::GetOutcomeReply> {
        let (message, caller) = (request.get_ref(), request.extensions());
        check_cluster(&self.cluster, &message.cluster)?;
        if !message.idempotency_key.is_empty() {
            check_may_use_keys(caller)?;
        }
        let found = match KeyUse::parse(&message.idempotency_key, None, caller)? {
            None => {
                let transaction = transaction_from_wire(&message.transaction)?;
                let decision = self.driver.outcome(transaction).await;
                decision.map(|decision| Some((transaction, decision, None)))
            }
            Some(KeyUse { key, .. }) => self.driver.outcome_of_key(&key).await.map(|found| {
                found.map(|(binding, decision)| (binding.transaction, decision, Some(binding.attempt)))
            }),
        };
        // Only the leader may reply "undecided", or answer for a key, after a read barrier.
        if matches!(found, Err(DriverError::NotLeader)) {
            let ask = async |mut leader: LeaderClient, request| leader.get_outcome(request).await;
            return self.forwarder.forward(request, ask).await;
        }
        let found = found?;
        check_pinned(self.driver.settings(), &message.identity)?;
        let mut reply = v1::GetOutcomeReply {
            cluster: self.cluster.as_str().into(),
            identity: self.identity_to_pin(),
            transaction: found.as_ref().map_or(String::new(), |found| found.0.into()),
            known: Some(Known::Undecided(v1::Undecided {})),
            key_state: None,
        };
        if let Some((transaction, Some(decision), attempt)) = found {
            reply.key_state = attempt.map(|attempt| v1::KeyState::of(&attempt, &decision));
            let decided = DecidedAttempt::only(transaction, decision);
            reply.known = Some(Known::Outcome(
                self.outcome(decided, AnswerWhen::Applied, caller).await?,
            ));
        }
        Ok(Response::new(reply))
    }

    /// Boxed, so that the futures of calls without a key stay small.
    fn run_with_key<'a>(
        &'a self,
        KeyUse { key, after }: KeyUse,
        request: CommitRequest<'a>,
        attempt: Attempt,
        timing: Timing,
    ) -> impl Future<Output = Result<DecidedAttempt, DriverError>> + 'a {
        Box::pin(async move {
            let (key, attempt) = (&key, &attempt);
            self.driver
                .commit_with_key(
                    KeyedRequest {
                        key,
                        request,
                        attempt,
                        after,
                    },
                    timing,
                )
                .await
        })
    }

    fn timing(
        &self,
        voting_timeout_ms: u32,
        answer_when: v1::AnswerWhen,
        attempt: Option<&v1::Attempt>,
    ) -> Timing {
        let granted = self.driver.limits().voting_timeout(voting_timeout_ms);
        let remaining_ms = attempt.map(|attempt| attempt.remaining_ms).filter(|ms| *ms > 0);
        let remaining = remaining_ms.map(|ms| std::time::Duration::from_millis(ms.into()));
        Timing {
            voting_timeout: remaining
                .map_or(granted, |remaining| attempt::voting_timeout(granted, remaining)),
            answer_when: answer_when.into(),
        }
    }

    /// The outcome for a reply. That of a commit waits for the members, unless the caller wants the early
    /// answer.
    async fn outcome(
        &self,
        decided: DecidedAttempt,
        when: AnswerWhen,
        caller: &Extensions,
    ) -> Result<v1::Outcome, Status> {
        // Whoever knows a transaction's id can ask for its outcome, so values are checked one by one.
        if let Decision::Abort(mut abort) = decided.decision {
            if let AbortReason::VotedNo { participant, reason } = &mut abort
                && reason.value().is_some()
                && !may_read_values(caller, participant)
            {
                *reason = Reason::new(
                    reason.cause(),
                    "the refusal is withheld: this client may not use the participant",
                );
            }
            return Ok(Outcome(Decision::Abort(abort)).into());
        }
        let remaining = caller.get::<Deadline>().map(|deadline| deadline.remaining());
        let (mut results, unapplied) = self
            .driver
            .until_applied(decided.transaction, when, remaining)
            .await?;
        results.retain(|participant, _| may_read_values(caller, participant));
        Ok(v1::Outcome::committed(&results, unapplied.as_ref()))
    }
}

fn key_state(decided: &DecidedAttempt) -> v1::KeyState {
    v1::KeyState::of(&decided.attempt, &decided.decision)
}

/// The refusal in an `Abort` under a key.
fn initiator_refusal(attempt: Option<&v1::Attempt>) -> Result<Vote, Status> {
    match initiator_vote_from_wire(None, attempt.and_then(|attempt| attempt.refusal.clone())) {
        Vote::No { reason } if reason.cause() == Cause::Refused => Ok(reason.into()),
        Vote::No { reason } => Err(malformed(format!(
            "only a refusal is an answer for a key, but the cause is {}: {reason}",
            reason.cause()
        ))),
        Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => Err(MalformedMessage::Missing {
            field: "attempt.refusal",
        }
        .into()),
    }
}

fn malformed(error: impl ToString) -> Status {
    refusal(ErrorReason::Malformed, error.to_string())
}
