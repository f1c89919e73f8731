//! The public service for initiators and participants: parses calls, passes them to the driver, and forwards
//! leader-only calls to the leader.

mod inquiries;

use std::ops::Deref;
use std::sync::Arc;

use futures::{StreamExt as _, TryFutureExt as _};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};
use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::table::Level;
use unanimo_core::{
    Address, AddressError, ClusterId, Decision, IdempotencyKey, Members, TransactionId, access,
};
use unanimo_proto::identity::check_pinned;
use unanimo_proto::v1::coordinator_server::Coordinator;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::{
    ErrorReason, MalformedMessage, Outcome, RegisterMessage, check_cluster, known_members, members_from_wire,
    operation_branches, reason_of, receipts_from_wire, refusal, transaction_from_wire, v1, version_in,
    whole_milliseconds,
};
use unanimo_trace::{Span, TraceContext};
use unanimo_transport::Deadline;
use unanimo_transport::exchange::{Answers, Initiators, answer_initiators};

use super::access::{check_participants, client, holder};
use super::caller::{FORWARDED, origin, set_origin};
use super::rate_limit::RateLimit;
use super::{Forwarder, GrpcResult, LeaderClient};
use crate::config::Config;
use crate::driver::{Driver, DriverError, Timing};
use crate::ids::IdSource;
use crate::metrics::{self, Call, InquiryResult};

/// Serves `unanimo.v1.Coordinator`. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CoordinatorService {
    context: Arc<Context>,
}

pub(crate) struct Context {
    cluster: ClusterId,
    /// This node's advertised address.
    address: Address,
    driver: Driver,
    forwarder: Forwarder,
    ids: Arc<dyn IdSource>,
    begins: RateLimit,
    /// Closes open streams at shutdown.
    stopping: CancellationToken,
}

impl Deref for CoordinatorService {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl CoordinatorService {
    pub(crate) fn new(
        config: &Config,
        driver: Driver,
        forwarder: Forwarder,
        ids: Arc<dyn IdSource>,
        stopping: CancellationToken,
    ) -> Result<Self, AddressError> {
        let context = Arc::new(Context {
            cluster: config.cluster.clone(),
            address: config.address().parse()?,
            driver,
            forwarder,
            ids,
            begins: RateLimit::new(config.limits.begins_per_second),
            stopping,
        });
        Ok(Self { context })
    }

    /// The identity that replies name.
    fn identity_to_pin(&self) -> String {
        let settings = self
            .driver
            .settings()
            .filter(|settings| settings.level >= Level::PINNING);
        settings.map_or(String::new(), |settings| settings.identity.to_string())
    }

    /// Runs a transaction with the operations of its branches.
    async fn decide(
        &self,
        transaction: TransactionId,
        key: Option<IdempotencyKey>,
        branches: Vec<v1::Branch>,
        timing: Timing,
        caller: &Extensions,
    ) -> Result<(TransactionId, Decision), Status> {
        // Parsed with the highest limits that any configuration allows, because this node's limits apply only
        // to new requests, not to retries. The driver enforces this node's limits.
        let request =
            unanimo_core::Request::new(operation_branches(branches)?, unanimo_core::Limits::default())
                .map_err(|error| refusal(ErrorReason::Malformed, error.to_string()))?
                .share_members(known_members);
        check_participants(access::Call::Submit, caller, request.members())?;
        let Some(key) = key else {
            let decision = self.driver.submit(transaction, &request, timing).await?;
            return Ok((transaction, decision));
        };
        // Boxed, so that the futures of submits without a key stay small.
        let key = (key, client(caller).cloned(), holder(caller));
        let submission = self.driver.submit_with_key(key, transaction, &request, timing);
        Ok(Box::pin(submission).await?)
    }

    fn timing(&self, voting_timeout_ms: u32, answer_when: v1::AnswerWhen) -> Timing {
        Timing {
            voting_timeout: self.driver.limits().voting_timeout(voting_timeout_ms),
            answer_when: answer_when.into(),
        }
    }

    /// The outcome for a reply. That of a commit waits for the members, unless the caller wants the early
    /// answer.
    async fn outcome(
        &self,
        (transaction, decision): (TransactionId, Decision),
        when: AnswerWhen,
        caller: &Extensions,
    ) -> v1::Outcome {
        let remaining = caller.get::<Deadline>().map(|deadline| deadline.remaining());
        if decision.is_commit()
            && let Some(unapplied) = self.driver.until_applied(transaction, when, remaining).await
        {
            return v1::Outcome::applied_except(&unapplied);
        }
        Outcome(decision).into()
    }
}

fn parse_key(key: &str) -> Result<Option<IdempotencyKey>, MalformedMessage> {
    match key {
        "" => Ok(None),
        key => Ok(Some(IdempotencyKey::new(key)?)),
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    type ExchangeStream = Answers<Initiators>;

    async fn submit(&self, request: Request<v1::SubmitRequest>) -> GrpcResult<v1::SubmitReply> {
        counted(Call::Submit, request, async |request| {
            let message = request.get_ref();
            check_cluster(&self.cluster, &message.cluster)?;
            let transaction = transaction_from_wire(&message.transaction)?;
            let key = parse_key(&message.idempotency_key)?;
            if !self.driver.is_ready() {
                let submit = async |mut leader: LeaderClient, request| leader.submit(request).await;
                return self.forwarder.forward(request, submit).await;
            }
            check_pinned(self.driver.settings(), &message.identity)?;
            let (_, caller, message) = request.into_parts();
            let timing = self.timing(message.voting_timeout_ms, message.answer_when());
            let (transaction, decision) = self
                .decide(transaction, key, message.branches, timing, &caller)
                .await?;
            let outcome = self
                .outcome((transaction, decision), timing.answer_when, &caller)
                .await;
            Ok(Response::new(v1::SubmitReply {
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                outcome: Some(outcome),
                voting_timeout_ms: whole_milliseconds(timing.voting_timeout),
            }))
        })
        .await
    }

    async fn begin(&self, request: Request<v1::BeginRequest>) -> GrpcResult<v1::BeginReply> {
        counted(Call::Begin, request, async |request| {
            check_cluster(&self.cluster, &request.get_ref().cluster)?;
            self.begins.take(self.driver.limits().begins_per_second)?;
            let Some(time) = self.driver.id_clocks()?.begin(self.driver.is_ready()) else {
                let begin = async |mut leader: LeaderClient, request| leader.begin(request).await;
                return self.forwarder.forward(request, begin).await;
            };
            let transaction = TransactionId::new(time, self.ids.random());
            Ok(Response::new(v1::BeginReply {
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                level: self.driver.settings().map_or(0, |settings| settings.level.0),
            }))
        })
        .await
    }

    async fn commit(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> GrpcResult<v1::CommitTransactionReply> {
        counted(Call::Commit, request, async |request| {
            let message = request.get_ref();
            check_cluster(&self.cluster, &message.cluster)?;
            let transaction = transaction_from_wire(&message.transaction)?;
            let members = members_from_wire("participants", &message.participants)?;
            let receipts = receipts_from_wire(&message.receipts, &members)?;
            check_participants(access::Call::Commit, request.extensions(), &members)?;
            if !self.driver.is_ready() {
                let commit = async |mut leader: LeaderClient, request| leader.commit(request).await;
                return self.forwarder.forward(request, commit).await;
            }
            let timing = self.timing(message.voting_timeout_ms, message.answer_when());
            let decision = self
                .driver
                .commit(transaction, members, &receipts, timing)
                .await?;
            let outcome = self
                .outcome((transaction, decision), timing.answer_when, request.extensions())
                .await;
            Ok(Response::new(v1::CommitTransactionReply {
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                outcome: Some(outcome),
                voting_timeout_ms: whole_milliseconds(timing.voting_timeout),
            }))
        })
        .await
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> GrpcResult<v1::AbortTransactionReply> {
        counted(Call::Abort, request, async |request| {
            let message = request.get_ref();
            check_cluster(&self.cluster, &message.cluster)?;
            let transaction = transaction_from_wire(&message.transaction)?;
            let members = match message.participants.as_slice() {
                [] => Members::new(),
                named => members_from_wire("participants", named)?,
            };
            check_participants(access::Call::Abort, request.extensions(), &members)?;
            if !self.driver.is_ready() {
                let abort = async |mut leader: LeaderClient, request| leader.abort(request).await;
                return self.forwarder.forward(request, abort).await;
            }
            let decision = self.driver.abort(transaction, members).await?;
            let outcome = self
                .outcome((transaction, decision), AnswerWhen::Applied, request.extensions())
                .await;
            Ok(Response::new(v1::AbortTransactionReply {
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                outcome: Some(outcome),
            }))
        })
        .await
    }

    async fn get_outcome(&self, request: Request<v1::GetOutcomeRequest>) -> GrpcResult<v1::GetOutcomeReply> {
        use v1::get_outcome_reply::Known;
        counted(Call::GetOutcome, request, async |request| {
            let message = request.get_ref();
            check_cluster(&self.cluster, &message.cluster)?;
            let transaction = transaction_from_wire(&message.transaction)?;
            let known = match self.driver.outcome(transaction).await {
                Ok(Some(decision)) => {
                    let outcome =
                        self.outcome((transaction, decision), AnswerWhen::Applied, request.extensions());
                    Known::Outcome(outcome.await)
                }
                Ok(None) => Known::Undecided(v1::Undecided {}),
                // Only the leader may reply "undecided", after a read barrier.
                Err(DriverError::NotLeader) => {
                    let ask = async |mut leader: LeaderClient, request| leader.get_outcome(request).await;
                    return self.forwarder.forward(request, ask).await;
                }
                Err(error) => return Err(error.into()),
            };
            Ok(Response::new(v1::GetOutcomeReply {
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                known: Some(known),
            }))
        })
        .await
    }

    async fn get_revocations(
        &self,
        _: Request<v1::GetRevocationsRequest>,
    ) -> GrpcResult<v1::GetRevocationsReply> {
        let nodes = self.driver.member_addresses().ok_or(DriverError::NotLeader)?;
        let revoked = self.driver.revoked_certificates();
        let revoked = revoked.iter().map(ToString::to_string).collect();
        Ok(Response::new(v1::GetRevocationsReply { revoked, nodes }))
    }

    async fn inquire(&self, request: Request<v1::InquireRequest>) -> GrpcResult<v1::InquireReply> {
        let is_forwarded = is_forwarded(request.metadata());
        let reply = counted(Call::Inquire, request, async |request| {
            self.answer_inquiries(request).await
        })
        .await?;
        if !is_forwarded {
            count_answers(&reply.get_ref().answers);
        }
        Ok(reply)
    }

    async fn register(&self, request: Request<v1::RegisterRequest>) -> GrpcResult<v1::RegisterReply> {
        counted(Call::Register, request, async |mut request| {
            check_cluster(&self.cluster, &request.get_ref().cluster)?;
            let origin = origin(&request, &self.address);
            if !self.driver.is_ready() {
                set_origin(request.metadata_mut(), origin.as_deref());
                let register = async |mut leader: LeaderClient, request| leader.register(request).await;
                return self.forwarder.forward(request, register).await;
            }
            let (metadata, caller, message) = request.into_parts();
            let registering = RegisterMessage::try_from(message)?;
            check_participants(access::Call::Register, &caller, [&registering.participant])?;
            let participant = registering.participant.clone();
            let later_position = self.driver.register(registering, origin.as_deref()).await?;
            self.driver.note_version(participant, version_in(&metadata));
            let (settings, revoked) = (self.driver.settings(), self.driver.revoked_certificates());
            Ok(Response::new(v1::RegisterReply {
                cluster: self.cluster.as_str().into(),
                identity: settings.map_or(String::new(), |settings| settings.identity.to_string()),
                revoked: revoked.iter().map(ToString::to_string).collect(),
                later_position: later_position.map_or(0, |position| position.0),
            }))
        })
        .await
    }

    /// Serves the calls of a stream. A follower names the leader in each message that it sends, so that the
    /// client can connect to the leader.
    async fn exchange(
        &self,
        request: Request<Streaming<v1::InitiatorCalls>>,
    ) -> GrpcResult<Self::ExchangeStream> {
        let forwarder = self.forwarder.clone();
        let name_leader = move |answers: Result<v1::InitiatorAnswers, Status>| {
            let leader_address = forwarder.other_leader().unwrap_or_default();
            answers.map(|answers| v1::InitiatorAnswers {
                leader_address,
                ..answers
            })
        };
        let answers = answer_initiators(self, request, self.stopping.clone().cancelled_owned());
        Ok(answers.map(|answers| answers.map(name_leader).boxed()))
    }
}

fn is_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// Answers a call in the trace of its caller, and counts the refusal if there is one. Refusals count at the
/// node that the caller reached, not at the leader that gets the forwarded call. Not `async`, because the
/// future would then hold the request twice.
fn counted<Q, A, F>(
    call: Call,
    request: Request<Q>,
    answer: impl FnOnce(Request<Q>) -> F,
) -> impl Future<Output = GrpcResult<A>>
where
    F: Future<Output = GrpcResult<A>>,
{
    let is_forwarded = is_forwarded(request.metadata());
    let caller = Span::remote(TraceContext::from_headers(request.metadata().as_ref()));
    caller.scope(answer(request)).inspect_err(move |error| {
        if !is_forwarded {
            metrics::count_refusal(call, reason_of(error));
        }
    })
}

/// Counts the answers of a call with inquiries. Refused inquiries also count as refusals.
fn count_answers(answers: &[v1::InquiryAnswer]) {
    metrics::count_inquiries(answers.iter().map(|answer| match answer.answer {
        Some(Answer::Committed(_)) => InquiryResult::Committed,
        Some(Answer::Aborted(_)) => InquiryResult::Aborted,
        Some(Answer::Refused(_)) => InquiryResult::Refused,
        Some(Answer::Undecided(_)) | None => InquiryResult::Undecided,
    }));
    for answer in answers {
        if let Some(Answer::Refused(refused)) = &answer.answer {
            metrics::count_refusal(Call::Inquire, ErrorReason::parse(&refused.reason));
        }
    }
}
