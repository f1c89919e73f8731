//! Connection to one participant: a multiplexed stream, and unary calls as fallback.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use tonic::metadata::MetadataMap;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Extensions, Request, Response, Status};
use unanimo_core::ParticipantId;
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{
    ParticipantAnswer, ParticipantCall, ParticipantMessage, malformed_answer, settled_by_operator, v1,
};
use unanimo_transport::exchange::{Listener, NoticeHandler, Participants, PendingCall, StreamClient};
use unanimo_transport::{ConnectionAge, MAX_MESSAGE_BYTES};

use super::address_state::{AddressState, Usability, connection_is_dead};
use super::health::ParticipantHealth;

/// Timeout of one call. It does not limit how long a resource manager may take to vote, because the retried
/// call waits for the same vote.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct ParticipantConnection {
    address: String,
    client: ParticipantClient<InterceptedService<Channel, IdentityHeader>>,
    stream: StreamClient<Participants>,
    health: Arc<ParticipantHealth>,
    state: AddressState,
    /// The connector's [renewals](unanimo_transport::Connector::renewals) when this connection was made.
    renewals: u64,
    age: ConnectionAge,
}

impl ParticipantConnection {
    pub(super) fn new(
        participant: &ParticipantId,
        address: String,
        (channel, renewals): (Channel, u64),
        identity: IdentityHeader,
        health: Arc<ParticipantHealth>,
        has_failed: bool,
    ) -> Self {
        let state = AddressState::watch(channel.clone(), participant, has_failed);
        let client = ParticipantClient::with_interceptor(channel, identity)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (streaming, dead) = (client.clone(), state.dead().clone());
        let stream = StreamClient::new(move |calls| {
            let (mut client, dead) = (streaming.clone(), dead.clone());
            async move {
                let opened = dead.run_until_cancelled(client.exchange(calls)).await;
                let answers = opened.ok_or_else(connection_is_dead)??.into_inner();
                let answers = answers.take_until(dead.clone().cancelled_owned());
                let why_ended = move |_: &mut Context<'_>| {
                    let error = dead.is_cancelled().then(|| Err(connection_is_dead()));
                    Poll::Ready(error)
                };
                Ok(answers.chain(stream::poll_fn(why_ended)).boxed())
            }
            .boxed()
        })
        .with_timeout(CALL_TIMEOUT);
        Self {
            address,
            client,
            stream,
            health,
            state,
            renewals,
            age: ConnectionAge::start(),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn health(&self) -> &ParticipantHealth {
        &self.health
    }

    pub(super) fn age(&self) -> &ConnectionAge {
        &self.age
    }

    pub(super) fn state(&self) -> &AddressState {
        &self.state
    }

    /// Whether further calls need a new connection. Calls in flight finish on the old connection.
    pub(super) fn is_outdated(&self, renewals: u64) -> bool {
        match self.state.usability() {
            Usability::Usable => self.renewals != renewals,
            // Kept even after the renewal of a certificate, because its state records the failure.
            Usability::Failing => false,
            Usability::Dead => true,
        }
    }

    /// Makes the call that `request` returns. Takes at most 1.1 times [`CALL_TIMEOUT`], or twice that if the
    /// participant turns out not to support streams.
    pub(super) async fn call(
        &self,
        request: impl Fn() -> ParticipantCall,
        on_notice: Option<NoticeHandler<ParticipantAnswer>>,
    ) -> Result<ParticipantAnswer, Status> {
        let _open = self.state.begin_call();
        let unary = |call| async move {
            let called = self
                .state
                .dead()
                .run_until_cancelled(self.call_unary(call, MetadataMap::new()));
            called.await.unwrap_or_else(|| Err(connection_is_dead()))
        };
        self.stream.call_with_notice(request, on_notice, unary).await
    }

    /// Delivers a decision that an operator has applied.
    pub(super) async fn settle(&self, call: ParticipantCall) -> Result<ParticipantAnswer, Status> {
        let _open = self.state.begin_call();
        let called = self.call_unary(call, settled_by_operator());
        let called = self.state.dead().run_until_cancelled(called);
        called.await.unwrap_or_else(|| Err(connection_is_dead()))
    }

    /// Queries the participant for the state of a branch.
    pub(super) async fn describe(&self, request: v1::GetBranchRequest) -> Result<v1::GetBranchReply, Status> {
        let request = to_request(request, MetadataMap::new());
        let described = self.client.clone().get_branch(request).await;
        described.map(Response::into_inner)
    }

    /// Asks the process for its generation, and whether it can write.
    pub(super) async fn probe(&self, request: v1::ProbeRequest) -> Result<v1::ProbeReply, Status> {
        let request = to_request(request, MetadataMap::new());
        self.client.clone().probe(request).await.map(Response::into_inner)
    }

    /// Sends a call over the stream. `listener` receives the answer together with `number`. None if the
    /// stream cannot take the call; the caller then uses [`call`](Self::call).
    pub(super) fn send(
        &self,
        listener: Arc<dyn Listener<ParticipantAnswer>>,
        number: usize,
        call: ParticipantCall,
        on_notice: Option<NoticeHandler<ParticipantAnswer>>,
    ) -> Option<PendingCall<Participants>> {
        self.stream.call_for(listener, number, call, on_notice).ok()
    }

    async fn call_unary(
        &self,
        ParticipantCall {
            cluster,
            message,
            trace,
        }: ParticipantCall,
        mut metadata: MetadataMap,
    ) -> Result<ParticipantAnswer, Status> {
        let mut client = self.client.clone();
        if let Some(trace) = trace {
            trace.write_to(metadata.as_mut());
        }
        let answer = match message {
            ParticipantMessage::Prepare(message) => {
                let called = client.prepare(to_request(message.to_wire(&cluster), metadata));
                ParticipantAnswer::of_vote(called.await?.into_inner(), message.transaction)
            }
            ParticipantMessage::Commit(message) => {
                let called = client.commit(to_request(message.to_wire(&cluster), metadata));
                ParticipantAnswer::of_commit(called.await?.into_inner(), message.transaction)
            }
            ParticipantMessage::Abort(message) => {
                let called = client.abort(to_request(message.to_wire(&cluster), metadata));
                ParticipantAnswer::of_abort(called.await?.into_inner(), message.transaction)
            }
        };
        answer.map_err(malformed_answer)
    }
}

fn to_request<M>(message: M, metadata: MetadataMap) -> Request<M> {
    let mut request = Request::from_parts(metadata, Extensions::default(), message);
    request.set_timeout(CALL_TIMEOUT);
    request
}
