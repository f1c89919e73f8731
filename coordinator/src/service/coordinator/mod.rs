//! The public service for initiators and participants: parses calls, passes them to the driver, and forwards
//! leader-only calls to the leader.

mod initiators;
mod inquiries;
mod lock_waits;

use std::ops::Deref;
use std::sync::Arc;

use futures::future::Either;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use unanimo_core::table::Level;
use unanimo_core::{Address, AddressError, ClusterId, TransactionId, access};
use unanimo_proto::v1::coordinator_server::Coordinator;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::{ErrorReason, MAX_SPARE_IDS, RegisterMessage, check_cluster, reason_of, v1, version_in};
use unanimo_trace::{Span, TraceContext};
use unanimo_transport::exchange::{Answers, Initiators, answer_initiators};

use super::access::check_participants;
use super::call_memory::{CallMemory, Reservation};
use super::caller::{FORWARDED, origin, set_origin};
use super::rate_limit::RateLimit;
use super::{Forwarder, GrpcResult, LeaderClient};
use crate::config::Config;
use crate::driver::{Driver, DriverError};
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
    memory: CallMemory,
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
            memory: CallMemory::default(),
            stopping,
        });
        Ok(Self { context })
    }

    /// A new id. None if this node lags the leader so far that its ids might be closed.
    pub(super) fn new_id(&self) -> Result<Option<TransactionId>, DriverError> {
        let time = self.driver.id_clocks()?.begin(self.driver.is_ready());
        Ok(time.map(|time| TransactionId::new(time, self.ids.random())))
    }

    /// Counts a message of this size as waiting, until the reservation is dropped.
    pub(super) fn reserve(&self, message_bytes: usize) -> Result<Reservation<'_>, DriverError> {
        self.memory.reserve(message_bytes, &self.driver.limits())
    }

    /// Answers a call in the trace of its caller, counts its memory meanwhile, and counts the refusal if
    /// there is one. Refusals count at the node that the caller reached, not at the leader that gets the
    /// forwarded call. Not `async`, because the future would then hold the request twice.
    fn counted<Q: prost::Message, A, F>(
        &self,
        call: Call,
        request: Request<Q>,
        answer: impl FnOnce(Request<Q>) -> F,
    ) -> impl Future<Output = GrpcResult<A>>
    where
        F: Future<Output = GrpcResult<A>>,
    {
        let is_forwarded = is_forwarded(request.metadata());
        let caller = Span::remote(TraceContext::from_headers(request.metadata().as_ref()));
        let answering = match self.reserve(request.get_ref().encoded_len()) {
            Ok(reservation) => Either::Left(answer(request).inspect(move |_| drop(reservation))),
            Err(full) => Either::Right(std::future::ready(Err(Status::from(full)))),
        };
        caller.scope(answering).inspect_err(move |error| {
            if !is_forwarded {
                metrics::count_refusal(call, reason_of(error));
            }
        })
    }

    /// The identity that replies name.
    fn identity_to_pin(&self) -> String {
        let settings = self
            .driver
            .settings()
            .filter(|settings| settings.level >= Level::PINNING);
        settings.map_or(String::new(), |settings| settings.identity.to_string())
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    type ExchangeStream = Answers<Initiators>;

    async fn submit(&self, request: Request<v1::SubmitRequest>) -> GrpcResult<v1::SubmitReply> {
        self.counted(Call::Submit, request, |request| self.answer_submit(request))
            .await
    }

    async fn begin(&self, request: Request<v1::BeginRequest>) -> GrpcResult<v1::BeginReply> {
        self.counted(Call::Begin, request, async |request| {
            check_cluster(&self.cluster, &request.get_ref().cluster)?;
            self.driver.check_disks()?;
            let per_second = self.driver.limits().begins_per_second;
            self.begins.take(per_second)?;
            let Some(transaction) = self.new_id()? else {
                let begin = async |mut leader: LeaderClient, request| leader.begin(request).await;
                return self.forwarder.forward(request, begin).await;
            };
            let level = self
                .driver
                .settings()
                .map_or(Level::FIRST, |settings| settings.level);
            let wanted = request.get_ref().spare_ids.min(MAX_SPARE_IDS);
            let spare = 0..self.begins.take_spare(per_second, wanted);
            let spare = spare.map(|_| TransactionId::new(transaction.timestamp(), self.ids.random()).into());
            Ok(Response::new(v1::BeginReply {
                spare_ids: spare.collect(),
                cluster: self.cluster.as_str().into(),
                identity: self.identity_to_pin(),
                transaction: transaction.into(),
                level: level.0,
            }))
        })
        .await
    }

    async fn commit(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> GrpcResult<v1::CommitTransactionReply> {
        self.counted(Call::Commit, request, |request| self.answer_commit(request))
            .await
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> GrpcResult<v1::AbortTransactionReply> {
        self.counted(Call::Abort, request, |request| self.answer_abort(request))
            .await
    }

    async fn get_outcome(&self, request: Request<v1::GetOutcomeRequest>) -> GrpcResult<v1::GetOutcomeReply> {
        self.counted(Call::GetOutcome, request, |request| self.answer_query(request))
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
        let reply = self
            .counted(Call::Inquire, request, async |request| {
                self.answer_inquiries(request).await
            })
            .await?;
        if !is_forwarded {
            count_answers(&reply.get_ref().answers);
        }
        Ok(reply)
    }

    async fn report_waits(
        &self,
        request: Request<v1::ReportWaitsRequest>,
    ) -> GrpcResult<v1::ReportWaitsReply> {
        self.counted(Call::ReportWaits, request, |request| self.answer_waits(request))
            .await
    }

    async fn register(&self, request: Request<v1::RegisterRequest>) -> GrpcResult<v1::RegisterReply> {
        self.counted(Call::Register, request, async |mut request| {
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
