//! An in-memory coordinator that confirms every registration and has no decisions: the kit sends decisions
//! itself.

use std::future::ready;
use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Server, Uri};
use tonic::{Request, Response, Status, Streaming};
use unanimo_proto::v1::coordinator_server::{Coordinator, CoordinatorServer};
use unanimo_proto::{InquiryAnswer, transaction_from_wire, v1};
use unanimo_transport::exchange::{Answers, Initiators};
use unanimo_transport::{BadAddress, Connector};

/// The name of the cluster.
pub(crate) const CLUSTER: &str = "test";

/// Connects to the in-memory coordinator, regardless of the address.
pub(crate) struct InMemoryConnector;

impl InMemoryConnector {
    pub(crate) fn shared() -> Arc<dyn Connector> {
        Arc::new(Self)
    }
}

impl Connector for InMemoryConnector {
    fn channel(&self, _: &str) -> Result<Channel, BadAddress> {
        let connect = tower::service_fn(|_: Uri| {
            let (client, server) = tokio::io::duplex(64 * 1024);
            let incoming = tokio_stream::once(Ok::<_, io::Error>(server));
            let serving = Server::builder()
                .add_service(CoordinatorServer::new(UndecidedCoordinator))
                .serve_with_incoming(incoming);
            // This task ends together with the participant that it serves.
            tokio::spawn(serving);
            ready(Ok::<_, io::Error>(TokioIo::new(client)))
        });
        Ok(Endpoint::from_static("http://coordinator").connect_with_connector_lazy(connect))
    }
}

struct UndecidedCoordinator;

fn reject_unimplemented<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not called by participants"))
}

#[tonic::async_trait]
impl Coordinator for UndecidedCoordinator {
    type ExchangeStream = Answers<Initiators>;

    async fn get_revocations(
        &self,
        _: Request<v1::GetRevocationsRequest>,
    ) -> Result<Response<v1::GetRevocationsReply>, Status> {
        Ok(Response::new(v1::GetRevocationsReply::default()))
    }

    async fn report_waits(
        &self,
        request: Request<v1::ReportWaitsRequest>,
    ) -> Result<Response<v1::ReportWaitsReply>, Status> {
        let (cluster, victims) = (request.into_inner().cluster, Vec::new());
        Ok(Response::new(v1::ReportWaitsReply { cluster, victims }))
    }

    async fn inquire(
        &self,
        request: Request<v1::InquireRequest>,
    ) -> Result<Response<v1::InquireReply>, Status> {
        let mut answers = Vec::new();
        for inquiry in request.into_inner().inquiries {
            let transaction = transaction_from_wire(&inquiry.transaction)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            answers.push(InquiryAnswer::Undecided.to_wire(transaction));
        }
        Ok(Response::new(v1::InquireReply {
            cluster: CLUSTER.to_owned(),
            answers,
        }))
    }

    async fn register(&self, _: Request<v1::RegisterRequest>) -> Result<Response<v1::RegisterReply>, Status> {
        Ok(Response::new(v1::RegisterReply {
            cluster: CLUSTER.to_owned(),
            ..v1::RegisterReply::default()
        }))
    }

    async fn submit(&self, _: Request<v1::SubmitRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        reject_unimplemented()
    }

    async fn begin(&self, _: Request<v1::BeginRequest>) -> Result<Response<v1::BeginReply>, Status> {
        reject_unimplemented()
    }

    async fn commit(
        &self,
        _: Request<v1::CommitTransactionRequest>,
    ) -> Result<Response<v1::CommitTransactionReply>, Status> {
        reject_unimplemented()
    }

    async fn abort(
        &self,
        _: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionReply>, Status> {
        reject_unimplemented()
    }

    async fn get_outcome(
        &self,
        _: Request<v1::GetOutcomeRequest>,
    ) -> Result<Response<v1::GetOutcomeReply>, Status> {
        reject_unimplemented()
    }

    /// Only initiators open this stream; participants register and inquire with unary calls.
    async fn exchange(
        &self,
        _: Request<Streaming<v1::InitiatorCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        Err(Status::unimplemented("no streams"))
    }
}
