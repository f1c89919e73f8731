//! The shutdown of a served participant: no branch is left in doubt, every call is answered, and the server
//! ends.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use unanimo_core::Vote;
use unanimo_participant::{Participant, TransactionId};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{
    AbortMessage, CommitMessage, ErrorReason, ParticipantAnswer, ParticipantCall, ParticipantMessage,
    ParticipantReply,
};
use unanimo_transport::exchange::{Participants, StreamClient};
use unanimo_transport::{Connector as _, TcpConnector};

use crate::support::{Call, Failure, Peer, World, commit_hash, reason, transaction};

/// Timeout of a call, and of the shutdown. A server that stops within half of this time has not merely waited
/// for its shutdown to time out.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(world: &World) -> (Participant, TcpListener, Channel) {
    let mut options = world.options();
    options.shutdown_patience = TIMEOUT;
    let (participant, _) = world.start_with(options).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (
        participant,
        listener,
        TcpConnector::default().channel(&address).unwrap(),
    )
}

/// Calls a participant as coordinators do, over one stream that stays open.
struct Coordinator(StreamClient<Participants>);

impl Coordinator {
    fn new(channel: &Channel) -> Self {
        let client = ParticipantClient::new(channel.clone());
        Self(StreamClient::new(move |calls| {
            let mut client = client.clone();
            async move { Ok(client.exchange(calls).await?.into_inner().boxed()) }.boxed()
        }))
    }

    async fn call(&self, message: ParticipantMessage) -> Result<ParticipantReply, Status> {
        let call = || ParticipantCall {
            cluster: "test".parse().unwrap(),
            message: message.clone(),
            trace: None,
        };
        let unary = |_| async { unreachable!("unexpected unary fallback") };
        let answer: ParticipantAnswer = timeout(TIMEOUT, self.0.call(call, unary)).await.unwrap()?;
        Ok(answer.reply)
    }

    async fn prepare(&self, tx: TransactionId) -> Result<Vote, Status> {
        let message = Box::new(Peer::message(tx, Some("yes")));
        match self.call(ParticipantMessage::Prepare(message)).await? {
            ParticipantReply::Voted(vote) => Ok(vote.vote),
            other => panic!("{other:?}"),
        }
    }

    async fn commit(&self, transaction: TransactionId) -> Result<ParticipantReply, Status> {
        let message = CommitMessage {
            transaction,
            participant: "stock".parse().unwrap(),
            request_hash: commit_hash(),
            epoch: 1,
            watermark: None,
            wants_notice: false,
        };
        self.call(ParticipantMessage::Commit(message)).await
    }

    async fn abort(&self, transaction: TransactionId) -> Result<ParticipantReply, Status> {
        let message = AbortMessage {
            transaction,
            participant: "stock".parse().unwrap(),
            epoch: 1,
            watermark: None,
        };
        self.call(ParticipantMessage::Abort(message)).await
    }
}

/// Stops a participant with two promises in doubt. Branches in flight get their decisions, new ones are
/// refused, and the server ends although the coordinator and a load balancer keep their streams open.
async fn assert_graceful_stop<E: std::fmt::Debug>(
    channel: Channel,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<Result<(), E>>,
) {
    let coordinator = Coordinator::new(&channel);
    for n in [1, 2] {
        assert_eq!(coordinator.prepare(transaction(n)).await.unwrap(), Vote::Yes);
    }
    let mut balancer = HealthClient::new(channel);
    let request = HealthCheckRequest {
        service: "unanimo.v1.Participant".to_owned(),
    };
    let mut watched = balancer.watch(request).await.unwrap().into_inner();
    let mut next = async || watched.next().await.unwrap().unwrap().status();
    assert_eq!(next().await, ServingStatus::Serving);
    stop.send(()).unwrap();
    assert_eq!(next().await, ServingStatus::NotServing);
    let refused = coordinator.prepare(transaction(3)).await.unwrap_err();
    assert_eq!(reason(&refused), Some(ErrorReason::ShuttingDown), "{refused}");
    coordinator.commit(transaction(1)).await.unwrap();
    coordinator.abort(transaction(2)).await.unwrap();
    let ended = timeout(TIMEOUT / 2, serving).await;
    ended.expect("the server did not stop").unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_served_participant_drains_its_branches_before_it_stops() {
    let world = World::new();
    let (participant, listener, channel) = start(&world).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(async move { participant.serve(listener, async { _ = stopped.await }).await });
    assert_graceful_stop(channel, stop, serving).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_server_drains_and_stops() {
    let world = World::new();
    let (participant, listener, channel) = start(&world).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = Server::builder()
        .add_service(participant.health_service())
        .add_service(participant.service())
        .serve_with_incoming_shutdown(
            TcpListenerStream::new(listener),
            participant.shutdown_after(async { _ = stopped.await }),
        );
    assert_graceful_stop(channel, stop, tokio::spawn(serving)).await;
}

#[tokio::test]
async fn a_drain_ends_when_its_last_branch_is_set_aside() {
    let world = World::new();
    let mut options = world.options();
    options.shutdown_patience = 10 * TIMEOUT;
    let (participant, peer) = world.start_with(options).await;
    peer.yes(transaction(1)).await;
    world
        .recorder
        .fail_always(Call::Commit, transaction(1), Failure::PromiseLost);
    let mut draining = std::pin::pin!(participant.drain());
    assert!(draining.as_mut().now_or_never().is_none());
    peer.commit(transaction(1)).await.unwrap_err();
    tokio::time::pause();
    timeout(TIMEOUT, draining).await.expect("the drain did not end");
}

struct SlowService {
    called: tokio::sync::mpsc::UnboundedSender<()>,
}

#[tonic::async_trait]
impl Health for SlowService {
    type WatchStream = futures::stream::Pending<Result<HealthCheckResponse, Status>>;

    async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        self.called.send(()).unwrap();
        // Longer than the participant needs to stop.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let status = ServingStatus::ServiceUnknown as i32;
        Ok(Response::new(HealthCheckResponse { status }))
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("health is not watched"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_calls_in_flight_finish_during_shutdown() {
    let world = World::new();
    let (participant, listener, channel) = start(&world).await;
    let (called, mut was_called) = tokio::sync::mpsc::unbounded_channel();
    let routes = Routes::new(HealthServer::new(SlowService { called }));
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = participant.clone();
    let serving = tokio::spawn(async move {
        serving
            .serve_with(listener, routes, async { _ = stopped.await })
            .await
    });
    let coordinator = Coordinator::new(&channel);
    assert_eq!(coordinator.prepare(transaction(1)).await.unwrap(), Vote::Yes);
    coordinator.commit(transaction(1)).await.unwrap();
    let mut client = HealthClient::new(channel);
    let caller = tokio::spawn(async move { client.check(HealthCheckRequest::default()).await });
    was_called.recv().await.unwrap();
    stop.send(()).unwrap();
    let answer = caller.await.unwrap().unwrap().into_inner();
    assert_eq!(answer.status(), ServingStatus::ServiceUnknown);
    timeout(TIMEOUT / 2, serving).await.unwrap().unwrap().unwrap();
}
