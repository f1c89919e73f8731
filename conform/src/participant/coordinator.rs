//! The kit as the cluster that a participant calls. It records registrations and inquiries, and answers as a case tells it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tonic::codegen::BoxStream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use unanimo_proto::v1::coordinator_server::{self, CoordinatorServer};
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::v1::register_request::Purpose;
use unanimo_proto::{ErrorReason, refusal, v1};

use crate::process::{ANY_PORT, CLUSTER};

pub(super) const IDENTITY: &str = "5f0c1d2e3b4a59687766554433221100";

#[derive(Default)]
pub(super) struct State {
    /// The latest registration of the running process, accepted or not.
    pub(super) registration: Option<v1::RegisterRequest>,
    /// The highest position in a vote or an acknowledgement.
    pub(super) position: u64,
    /// The latest inquiry about each transaction.
    pub(super) inquiries: BTreeMap<String, v1::Inquiry>,
    /// Transactions without an entry are undecided.
    pub(super) answers: BTreeMap<String, Answer>,
}

#[derive(Clone)]
pub(super) struct Coordinator {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Coordinator {
    pub(super) async fn start() -> crate::Result<Self> {
        let listener = TcpListener::bind(ANY_PORT).await?;
        let coordinator = Self {
            address: listener.local_addr()?,
            state: Arc::default(),
        };
        let router = Server::builder().add_service(CoordinatorServer::new(coordinator.clone()));
        // If the server ends, the participant cannot register, which fails the run.
        tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
        Ok(coordinator)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

type Reply<T> = Result<Response<T>, Status>;

fn for_initiators<T>() -> Reply<T> {
    Err(Status::unimplemented(
        "the conformance kit serves only participants",
    ))
}

#[tonic::async_trait]
impl coordinator_server::Coordinator for Coordinator {
    type ExchangeStream = BoxStream<v1::InitiatorAnswers>;

    async fn register(&self, request: Request<v1::RegisterRequest>) -> Reply<v1::RegisterReply> {
        let (request, mut state) = (request.into_inner(), self.state());
        let is_outdated = request.position < state.position && request.purpose() != Purpose::Renewal;
        state.registration = Some(request);
        if is_outdated {
            let text = format!("the cluster has seen position {}", state.position);
            return Err(refusal(ErrorReason::Outdated, text));
        }
        Ok(Response::new(v1::RegisterReply {
            cluster: CLUSTER.into(),
            identity: IDENTITY.into(),
            ..Default::default()
        }))
    }

    async fn inquire(&self, request: Request<v1::InquireRequest>) -> Reply<v1::InquireReply> {
        let mut state = self.state();
        let answers = request.into_inner().inquiries.into_iter().map(|inquiry| {
            let transaction = inquiry.transaction.clone();
            state.inquiries.insert(transaction.clone(), inquiry);
            let answer = state
                .answers
                .get(&transaction)
                .cloned()
                .unwrap_or(Answer::Undecided(v1::Undecided {}));
            v1::InquiryAnswer {
                transaction,
                answer: Some(answer),
            }
        });
        Ok(Response::new(v1::InquireReply {
            cluster: CLUSTER.into(),
            answers: answers.collect(),
        }))
    }

    async fn report_waits(&self, _: Request<v1::ReportWaitsRequest>) -> Reply<v1::ReportWaitsReply> {
        Ok(Response::new(v1::ReportWaitsReply {
            cluster: CLUSTER.into(),
            victims: Vec::new(),
        }))
    }

    async fn get_revocations(&self, _: Request<v1::GetRevocationsRequest>) -> Reply<v1::GetRevocationsReply> {
        Ok(Response::new(v1::GetRevocationsReply::default()))
    }

    async fn submit(&self, _: Request<v1::SubmitRequest>) -> Reply<v1::SubmitReply> {
        for_initiators()
    }

    async fn begin(&self, _: Request<v1::BeginRequest>) -> Reply<v1::BeginReply> {
        for_initiators()
    }

    async fn commit(&self, _: Request<v1::CommitTransactionRequest>) -> Reply<v1::CommitTransactionReply> {
        for_initiators()
    }

    async fn abort(&self, _: Request<v1::AbortTransactionRequest>) -> Reply<v1::AbortTransactionReply> {
        for_initiators()
    }

    async fn get_outcome(&self, _: Request<v1::GetOutcomeRequest>) -> Reply<v1::GetOutcomeReply> {
        for_initiators()
    }

    async fn exchange(&self, _: Request<Streaming<v1::InitiatorCalls>>) -> Reply<Self::ExchangeStream> {
        for_initiators()
    }
}
