//! The gRPC service: refuses callers of another role or cluster, and passes calls to the handlers.

use std::sync::Arc;

use tonic::metadata::MetadataMap;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Extensions, Request, Response, Status, Streaming};
use unanimo_core::ParticipantId;
use unanimo_core::access::{Call, Principal, Role};
use unanimo_proto::forbidden;
use unanimo_proto::identity::check_coordinator;
use unanimo_proto::v1;
use unanimo_proto::v1::participant_server::{self, ParticipantServer};
use unanimo_trace::TraceContext;
use unanimo_transport::exchange::{Answers, MAX_PENDING, Participants, Responder, answer_later};
use unanimo_transport::{MAX_MESSAGE_BYTES, Peer, PlainTextRefused};

use super::handlers::{Applier, EndpointHandlers};
use crate::Participant;

/// The gRPC service of a participant.
#[derive(Clone)]
pub struct Endpoint {
    handlers: Arc<EndpointHandlers>,
}

impl Participant {
    /// The gRPC service, with Unanimo's message limits, for an application that runs its own server. Stop
    /// that server with [`shutdown_after`](Self::shutdown_after). [`serve`](Self::serve) runs the server
    /// instead, and [`serve_with`](Self::serve_with) adds the application's own methods.
    pub fn service(&self) -> ParticipantServer<Endpoint> {
        ParticipantServer::new(self.endpoint())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub(super) fn endpoint(&self) -> Endpoint {
        let handlers = Arc::new(EndpointHandlers {
            options: Arc::clone(self.options()),
            checks_callers: self.credentials().is_some(),
            router: Arc::clone(self.router()),
            write_probe: Arc::clone(self.write_probe()),
            lifecycle: Arc::clone(self.lifecycle()),
            clock: Arc::clone(self.clock()),
            identity: self.identity().clone(),
            metrics: self.counters().metrics.clone(),
        });
        Endpoint { handlers }
    }
}

/// The callers that a method accepts.
#[derive(Clone, Copy)]
pub(super) enum AllowedCallers {
    Nodes,
    /// Nodes, and other processes of this participant, which forward the messages of coordinators and query
    /// each other's branches.
    NodesAndProcesses,
}

impl Endpoint {
    /// Refuses a caller that may not make the call.
    pub(super) fn check_peer(&self, extensions: &Extensions, callers: AllowedCallers) -> Result<(), Status> {
        if !self.handlers.checks_callers {
            let checked = check_plain_text_caller(extensions, self.handlers.options.allow_plain_text);
            return checked.inspect_err(|_| self.handlers.metrics.forbidden(None).increment(1));
        }
        let caller = Peer::of(extensions).and_then(Peer::principal);
        check_caller(&self.handlers.options.name, caller, callers).inspect_err(|_| {
            let role = caller.map(|caller| caller.role().kind());
            self.handlers.metrics.forbidden(role).increment(1);
        })
    }

    /// Refuses unauthorized callers. Also refuses a cluster that formed anew under the same name, because
    /// that cluster has no record of this participant's branches (R11).
    fn check<M>(&self, request: &Request<M>, callers: AllowedCallers) -> Result<(), Status> {
        self.check_peer(request.extensions(), callers)?;
        self.check_identity(request.metadata())
    }

    fn check_identity(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let options = &self.handlers.options;
        check_coordinator(
            &options.name,
            &options.cluster,
            self.handlers.identity.known(),
            metadata,
        )
        .inspect_err(|_| self.handlers.lifecycle.note_other_cluster())
    }
}

/// Refuses callers on other machines. The start checks only the advertised address, and the service may
/// listen on more than that.
fn check_plain_text_caller(extensions: &Extensions, is_allowed: bool) -> Result<(), Status> {
    let of_own_server = || extensions.get().and_then(TcpConnectInfo::remote_addr);
    let remote = Peer::of(extensions)
        .and_then(Peer::remote_addr)
        .or_else(of_own_server);
    match remote.map(|remote| remote.ip().to_canonical()) {
        Some(ip) if !is_allowed && !ip.is_loopback() => Err(forbidden(format!(
            "this participant has no certificate, and the call came from {ip}: {PlainTextRefused}"
        ))),
        Some(_) | None => Ok(()),
    }
}

fn check_caller(
    own: &ParticipantId,
    caller: Option<&Principal>,
    callers: AllowedCallers,
) -> Result<(), Status> {
    let Some(caller) = caller else {
        let text = "this participant accepts coordinator messages with TLS only: set the configuration key certificates on every \
                    node, and serve the participant with the connections of Participant::incoming";
        return Err(forbidden(text));
    };
    match (caller.role(), callers) {
        (Role::Participant(name), AllowedCallers::NodesAndProcesses) if name == own => Ok(()),
        (role, _) => Call::Participant
            .check(role)
            .map_err(|error| forbidden(error.to_string())),
    }
}

#[tonic::async_trait]
impl participant_server::Participant for Endpoint {
    type ExchangeStream = Answers<Participants>;

    async fn prepare(
        &self,
        request: Request<v1::PrepareRequest>,
    ) -> Result<Response<v1::PrepareReply>, Status> {
        self.check(&request, AllowedCallers::NodesAndProcesses)?;
        // Only Prepare continues a trace here: Commit and Abort usually arrive over the stream.
        let trace = TraceContext::from_headers(request.metadata().as_ref());
        self.handlers
            .prepare(request.into_inner(), trace)
            .await
            .map(Response::new)
    }

    async fn commit(&self, request: Request<v1::CommitRequest>) -> Result<Response<v1::CommitReply>, Status> {
        self.check(&request, AllowedCallers::Nodes)?;
        let applied_by = Applier::of(request.metadata());
        let committed = self.handlers.commit(request.into_inner(), applied_by);
        committed.await.map(Response::new)
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Result<Response<v1::AbortReply>, Status> {
        self.check(&request, AllowedCallers::NodesAndProcesses)?;
        let applied_by = Applier::of(request.metadata());
        let aborted = self.handlers.abort(request.into_inner(), applied_by);
        aborted.await.map(Response::new)
    }

    async fn get_branch(
        &self,
        request: Request<v1::GetBranchRequest>,
    ) -> Result<Response<v1::GetBranchReply>, Status> {
        self.check(&request, AllowedCallers::NodesAndProcesses)?;
        let described = self.handlers.get_branch(request.into_inner());
        described.await.map(Response::new)
    }

    async fn probe(&self, request: Request<v1::ProbeRequest>) -> Result<Response<v1::ProbeReply>, Status> {
        self.check(&request, AllowedCallers::Nodes)?;
        self.handlers.probe(request.into_inner()).await.map(Response::new)
    }

    async fn exchange(
        &self,
        request: Request<Streaming<v1::ParticipantCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let checked_as = self.handlers.identity.known();
        self.check(&request, AllowedCallers::Nodes)?;
        let (endpoint, metadata) = (self.clone(), request.metadata().clone());
        let (handlers, lifecycle) = (Arc::clone(&self.handlers), Arc::clone(&self.handlers.lifecycle));
        let stopping = async move { lifecycle.stopping().await };
        // A Prepare may wait for a lock that is released only by a Commit behind it in the stream.
        let max_pending = handlers.options.in_flight.max(MAX_PENDING);
        let answer = move |call, responder: Responder<Participants>| {
            // The participant may have adopted the identity of a restored cluster since the lost cluster
            // opened this stream.
            if handlers.identity.known() != checked_as
                && let Err(refusal) = endpoint.check_identity(&metadata)
            {
                return responder.send(Err(refusal));
            }
            handlers.answer(call, responder);
        };
        let answers = answer_later::<Participants, _>(request.into_inner(), stopping, max_pending, answer);
        Ok(Response::new(answers))
    }
}
