//! Calls of coordinators, unary or on a stream: Prepare, Commit, Abort, and queries about a branch.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;
use unanimo_core::{BranchInput, Operation, ParticipantId, PrepareRequest, TransactionId};
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::v1;
use unanimo_proto::{
    AbortMessage, CommitMessage, ErrorReason, MalformedMessage, ParticipantAnswer, ParticipantCall,
    ParticipantMessage, ParticipantReply, PrepareMessage, PrepareVote, check_cluster, is_settled_by_operator,
    reason_of, refusal, transaction_from_wire,
};
use unanimo_trace::{Span, TraceContext};
use unanimo_transport::Clock;
use unanimo_transport::exchange::{Participants, Responder};

use crate::ParticipantOptions;
use crate::branch::{Acknowledgement, MessageRouter, ReplyHandle, Requester, Waiter};
use crate::error::Refusal;
use crate::lifecycle::Lifecycle;
use crate::metrics::{self, Metrics};
use crate::resource_manager::StuckCall;
use crate::write_probe::WriteProbe;

/// The handlers of the [`Endpoint`](crate::Endpoint): they parse a call, pass it to its branch, and reply
/// with the result. A caller's disconnect does not cancel the branch's work.
pub(crate) struct EndpointHandlers {
    pub(crate) options: Arc<ParticipantOptions>,
    /// Whether callers need a certificate.
    pub(crate) checks_callers: bool,
    pub(crate) router: Arc<MessageRouter>,
    pub(crate) write_probe: Arc<WriteProbe>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Identity of the cluster that this participant belongs to.
    pub(crate) identity: IdentityHeader,
    pub(crate) metrics: Metrics,
}

/// Whether the resource manager or an operator applies the decision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applier {
    ResourceManager,
    /// An operator has applied it.
    Operator,
}

impl Applier {
    /// Reads the applier from the metadata of a Commit or Abort call.
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        match is_settled_by_operator(metadata) {
            true => Self::Operator,
            false => Self::ResourceManager,
        }
    }
}

/// Reply handle for a call on a stream. Every branch needs two (vote and acknowledgement), so a handle is
/// kept small and has no task of its own.
struct StreamReply<A> {
    /// The span of the call, which ends with the reply.
    _span: Span,
    /// Weak, because the branch owns this handle, and the handlers own the branches.
    handlers: Weak<EndpointHandlers>,
    call: metrics::Call,
    responder: Responder<Participants>,
    reply: fn(&EndpointHandlers, A) -> Result<ParticipantReply, Refusal>,
    /// Whether the caller has asked for notice of an applied commit, and has not had it.
    owes_notice: bool,
}

impl<A> ReplyHandle<A> for StreamReply<A> {
    fn reply(self: Box<Self>, answer: Result<A, Refusal>) {
        // While the participant is torn down, the dropped handle sends an error to the caller.
        let Some(handlers) = self.handlers.upgrade() else {
            return;
        };
        let replied = answer.and_then(|answer| (self.reply)(&handlers, answer));
        let answer = replied.map(|reply| handlers.to_answer(reply));
        let answer = handlers.count_refusal(self.call, answer.map_err(Status::from));
        self.responder.send(answer);
    }

    fn notify_applied(&mut self) {
        if std::mem::take(&mut self.owes_notice)
            && let Some(handlers) = self.handlers.upgrade()
        {
            self.responder
                .notify(handlers.to_answer(ParticipantReply::Applied));
        }
    }

    fn is_abandoned(&self) -> bool {
        self.responder.is_closed()
    }
}

impl EndpointHandlers {
    /// Handles a call on a stream.
    pub(crate) fn answer(
        self: &Arc<Self>,
        call: Result<ParticipantCall, MalformedMessage>,
        responder: Responder<Participants>,
    ) {
        let refuse = |kind, error, responder: Responder<Participants>| {
            responder.send(self.count_refusal(kind, Err(error)))
        };
        let ParticipantCall {
            cluster,
            message,
            trace,
        } = match call {
            Ok(call) => call,
            Err(malformed) => return refuse(metrics::Call::Exchange, malformed.into(), responder),
        };
        let check = |participant: &ParticipantId| self.check(cluster.as_str(), participant.as_str());
        let (kind, admitted) = match &message {
            ParticipantMessage::Prepare(message) => {
                let admitted = check(&message.participant).and_then(|()| self.check_limits(message));
                (metrics::Call::Prepare, admitted)
            }
            ParticipantMessage::Commit(message) => (metrics::Call::Commit, check(&message.participant)),
            ParticipantMessage::Abort(message) => (metrics::Call::Abort, check(&message.participant)),
        };
        if let Err(error) = admitted {
            return refuse(kind, error, responder);
        }
        match message {
            ParticipantMessage::Prepare(message) => {
                let voted = |_: &Self, vote| Ok(ParticipantReply::Voted(vote));
                let span = self.span("Participant/Prepare", trace, message.transaction);
                span.enter(|| self.begin_prepare(*message, self.stream_reply(kind, responder, voted)));
            }
            ParticipantMessage::Commit(message) => {
                let committed = |this: &Self, acknowledgement| {
                    let reached = Some(this.router.commit_witness(acknowledgement)?);
                    Ok(ParticipantReply::Committed { reached })
                };
                let span = self.span("Participant/Commit", trace, message.transaction);
                span.enter(|| {
                    let mut handle = self.stream_reply(kind, responder, committed);
                    handle.owes_notice = message.wants_notice;
                    self.begin_commit(&message, handle);
                });
            }
            ParticipantMessage::Abort(message) => {
                let aborted = |_: &Self, _| Ok(ParticipantReply::Aborted);
                let span = self.span("Participant/Abort", trace, message.transaction);
                span.enter(|| self.begin_abort(&message, self.stream_reply(kind, responder, aborted)));
            }
        }
    }

    fn stream_reply<A: 'static>(
        self: &Arc<Self>,
        call: metrics::Call,
        responder: Responder<Participants>,
        reply: fn(&Self, A) -> Result<ParticipantReply, Refusal>,
    ) -> Box<StreamReply<A>> {
        Box::new(StreamReply {
            _span: Span::current(),
            handlers: Arc::downgrade(self),
            call,
            responder,
            reply,
            owes_notice: false,
        })
    }

    /// The span of a call for this transaction.
    fn span(&self, call: &'static str, caller: Option<TraceContext>, transaction: TransactionId) -> Span {
        let participant = &self.options.name;
        Span::answering(
            caller,
            call,
            &[("transaction", &transaction), ("participant", participant)],
        )
    }

    pub(crate) async fn prepare(
        &self,
        request: v1::PrepareRequest,
        trace: Option<TraceContext>,
    ) -> Result<v1::PrepareReply, Status> {
        let voting = async {
            self.check(&request.cluster, &request.participant)?;
            let message = PrepareMessage::try_from(request)?;
            self.check_limits(&message)?;
            let transaction = message.transaction;
            let span = self.span("Participant/Prepare", trace, transaction);
            let asked = self.ask_and_wait(|handle| self.begin_prepare(message, handle));
            let vote = span.scope(asked).await?;
            Ok(vote.to_wire(&self.options.cluster, &self.options.name, transaction))
        };
        self.count_refusal(metrics::Call::Prepare, voting.await)
    }

    pub(crate) async fn commit(
        &self,
        request: v1::CommitRequest,
        applied_by: Applier,
    ) -> Result<v1::CommitReply, Status> {
        let committing = async {
            self.check(&request.cluster, &request.participant)?;
            let message = CommitMessage::try_from(request)?;
            if applied_by == Applier::Operator {
                self.router.settle(message.transaction, StuckCall::Commit).await?;
            }
            let acknowledgement = self
                .ask_and_wait(|handle| self.begin_commit(&message, handle))
                .await?;
            let reached = self.router.commit_witness(acknowledgement)?;
            Ok(v1::CommitReply {
                cluster: self.options.cluster.as_str().into(),
                transaction: message.transaction.into(),
                participant: self.options.name.as_str().into(),
                reached: Some(v1::commit_reply::Reached {
                    generation: reached.generation.0,
                    position: reached.position.0,
                }),
            })
        };
        self.count_refusal(metrics::Call::Commit, committing.await)
    }

    pub(crate) async fn abort(
        &self,
        request: v1::AbortRequest,
        applied_by: Applier,
    ) -> Result<v1::AbortReply, Status> {
        let aborting = async {
            self.check(&request.cluster, &request.participant)?;
            let message = AbortMessage::try_from(request)?;
            if applied_by == Applier::Operator {
                self.router.settle(message.transaction, StuckCall::Abort).await?;
            }
            self.ask_and_wait(|handle| self.begin_abort(&message, handle))
                .await?;
            Ok(v1::AbortReply {
                cluster: self.options.cluster.as_str().into(),
                transaction: message.transaction.into(),
                participant: self.options.name.as_str().into(),
            })
        };
        self.count_refusal(metrics::Call::Abort, aborting.await)
    }

    /// Describes a branch.
    pub(crate) async fn get_branch(
        &self,
        request: v1::GetBranchRequest,
    ) -> Result<v1::GetBranchReply, Status> {
        self.check(&request.cluster, &request.participant)?;
        let transaction = transaction_from_wire(&request.transaction)?;
        let branch = self.router.describe(transaction).await;
        Ok(v1::GetBranchReply {
            cluster: self.options.cluster.as_str().into(),
            transaction: transaction.into(),
            participant: self.options.name.as_str().into(),
            branch: Some(branch),
        })
    }

    pub(crate) async fn probe(&self, request: v1::ProbeRequest) -> Result<v1::ProbeReply, Status> {
        self.check(&request.cluster, &request.participant)?;
        let (generation, can_write) = self.write_probe.answer().await;
        let generation = generation.0;
        Ok(v1::ProbeReply {
            generation,
            can_write,
            never_waits_for_locks: !self.router.waits_for_locks(),
        })
    }

    /// Passes an input to a branch, and awaits its answer.
    async fn ask_and_wait<A: Send + 'static>(
        &self,
        ask: impl FnOnce(Box<dyn ReplyHandle<A>>),
    ) -> Result<A, Refusal> {
        let (sender, answer) = oneshot::channel();
        ask(Box::new(sender));
        match answer.await {
            Ok(answer) => answer,
            // The sender is dropped only when the participant stops.
            Err(_) => Err(Refusal::Stopped(self.lifecycle.stopped().await)),
        }
    }

    fn to_answer(&self, reply: ParticipantReply) -> ParticipantAnswer {
        ParticipantAnswer {
            cluster: self.options.cluster.clone(),
            participant: self.options.name.clone(),
            reply,
        }
    }

    fn begin_prepare(&self, message: PrepareMessage, handle: Box<dyn ReplyHandle<PrepareVote>>) {
        let (transaction, watermark) = (message.transaction, message.watermark);
        let requester = Requester::Vote(waiter(handle, message.remaining + self.options.vote_margin));
        let input = BranchInput::Prepare(self.to_input(message));
        self.router.deliver(transaction, watermark, input, requester);
    }

    fn begin_commit(&self, message: &CommitMessage, handle: Box<dyn ReplyHandle<Acknowledgement>>) {
        let input = BranchInput::Commit {
            request_hash: message.request_hash,
        };
        let requester = Requester::Acknowledgement(waiter(handle, self.options.acknowledge_within));
        self.router
            .deliver(message.transaction, message.watermark, input, requester);
    }

    fn begin_abort(&self, message: &AbortMessage, handle: Box<dyn ReplyHandle<Acknowledgement>>) {
        let requester = Requester::Acknowledgement(waiter(handle, self.options.acknowledge_within));
        self.router.deliver(
            message.transaction,
            message.watermark,
            BranchInput::Abort,
            requester,
        );
    }

    /// Counts a refusal. An error without an `ErrorReason` is not counted, because the branch continues and
    /// its caller retries.
    fn count_refusal<A>(&self, call: metrics::Call, result: Result<A, Status>) -> Result<A, Status> {
        if let Some(reason) = result.as_ref().err().and_then(reason_of) {
            self.metrics.count_refusal(call, reason);
        }
        result
    }

    /// Refuses calls for another cluster or participant before anything else is checked (R11).
    fn check(&self, cluster: &str, participant: &str) -> Result<(), Status> {
        check_cluster(&self.options.cluster, cluster)?;
        check_target(&self.options.name, participant)?;
        Ok(self.lifecycle.admit()?)
    }

    /// Refuses a Prepare that exceeds the request limits (R14). A coordinator with the same limits never
    /// sends one.
    fn check_limits(&self, message: &PrepareMessage) -> Result<(), Status> {
        let limits = &self.options.request;
        let over = |what: &str, found: usize, limit: usize| {
            let text = format!("the Prepare has {found} {what}, the limit of this participant is {limit}");
            Err(refusal(ErrorReason::Malformed, text))
        };
        if message.members.len() > limits.members {
            return over("members", message.members.len(), limits.members);
        }
        let bytes = message
            .operation
            .as_ref()
            .map(Operation::as_bytes)
            .map_or(0, <[u8]>::len);
        if bytes > limits.operation_bytes {
            return over("bytes of operation", bytes, limits.operation_bytes);
        }
        Ok(())
    }

    fn to_input(&self, message: PrepareMessage) -> PrepareRequest {
        PrepareRequest {
            cluster: self.options.cluster.clone(),
            members: message.members,
            request_hash: message.request_hash,
            operation: message.operation,
            receipt: message.receipt,
            deadline: self.clock.now().after(message.remaining),
        }
    }
}

fn waiter<A>(handle: Box<dyn ReplyHandle<A>>, timeout: Duration) -> Waiter<A> {
    let until = Instant::now() + timeout;
    Waiter { handle, until }
}

fn check_target(ours: &ParticipantId, claimed: &str) -> Result<(), Status> {
    // An empty name is malformed; the parser reports that error.
    if claimed.is_empty() || claimed == ours.as_str() {
        return Ok(());
    }
    let claimed: String = claimed.chars().take(80).collect();
    let text = format!("the message is for participant {claimed:?}, this is {ours}; nothing was done");
    Err(refusal(ErrorReason::WrongTarget, text))
}
