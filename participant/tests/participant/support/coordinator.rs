//! A fake coordinator, which answers a participant's registrations and inquiries.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status, Streaming};
use unanimo_core::table::{ClusterIdentity, Level};
use unanimo_core::{AbortReason, Decision, TransactionId};
use unanimo_proto::v1::coordinator_server::{Coordinator, CoordinatorServer};
use unanimo_proto::v1::register_request::Purpose;
use unanimo_proto::{ErrorReason, InquiryAnswer, Outcome, refusal, tls_required, transaction_from_wire, v1};
use unanimo_transport::exchange::{Answers, Initiators};
use unanimo_transport::{Acceptor, Credentials};

use super::world::CLUSTER;

/// A scripted coordinator, on a thread of its own, so that it outlives the runtime of a participant.
#[derive(Clone)]
pub(crate) struct FakeCoordinator {
    pub(crate) address: String,
    state: Arc<Mutex<CoordinatorState>>,
}

#[derive(Default)]
struct CoordinatorState {
    decisions: BTreeMap<TransactionId, Decision>,
    inquiries: Vec<v1::InquireRequest>,
    registrations: Vec<v1::RegisterRequest>,
    refuse_registration: Option<ErrorReason>,
    /// The number of journal positions by which votes overtake each registration.
    overtaken_by: u64,
    requires_tls: bool,
    /// None for a cluster at the first level.
    identity: Option<ClusterIdentity>,
    /// Serial numbers of revoked certificates.
    revoked: Vec<String>,
    /// Receives each registration, which then waits for permission to continue.
    registration_gate: Option<mpsc::UnboundedSender<oneshot::Sender<()>>>,
    failing_inquiries: u32,
    inquiry_gate: Option<oneshot::Receiver<()>>,
    refused_inquiry: Option<TransactionId>,
    /// The transaction whose inquiry is refused, while the rest of the call is answered.
    refused_answer: Option<TransactionId>,
    /// Number of transaction ids issued; ids start at 1.
    begun: u128,
    /// The commit and abort requests of initiators.
    commits: Vec<v1::CommitTransactionRequest>,
    aborts: Vec<v1::AbortTransactionRequest>,
    refuses_aborts: bool,
}

/// Registrations that are held before they are answered.
pub(crate) struct HeldRegistrations {
    begun: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    /// Releases the latest registration.
    permit: Option<oneshot::Sender<()>>,
}

impl HeldRegistrations {
    /// Waits for the next registration.
    pub(crate) async fn begun(&mut self) {
        let begun = tokio::time::timeout(Duration::from_secs(60), self.begun.recv()).await;
        self.permit = begun.expect("timed out waiting for a registration");
    }

    /// Answers the registration that has begun. The participant may have cancelled the call.
    pub(crate) fn release(&mut self) {
        let _ = self.permit.take().unwrap().send(());
    }
}

impl FakeCoordinator {
    pub(crate) fn start() -> Self {
        Self::start_with(None)
    }

    /// With credentials the coordinator also accepts TLS.
    pub(crate) fn start_with(credentials: Option<Credentials>) -> Self {
        let state = Arc::new(Mutex::new(CoordinatorState::default()));
        let (sender, receiver) = std::sync::mpsc::channel();
        let served = CoordinatorService(Arc::clone(&state));
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                sender.send(listener.local_addr().unwrap().to_string()).unwrap();
                tonic::transport::Server::builder()
                    .add_service(CoordinatorServer::new(served))
                    .serve_with_incoming(Acceptor::new(listener).incoming_with(credentials))
                    .await
                    .unwrap();
            });
        });
        Self {
            address: receiver.recv().unwrap(),
            state,
        }
    }

    pub(crate) fn commit(&self, transaction: TransactionId) {
        self.decide(transaction, Decision::Commit);
    }

    pub(crate) fn abort(&self, transaction: TransactionId) {
        self.decide(transaction, Decision::Abort(AbortReason::Requested));
    }

    fn decide(&self, transaction: TransactionId, decision: Decision) {
        self.state.lock().unwrap().decisions.insert(transaction, decision);
    }

    pub(crate) fn refuse_registration(&self, reason: Option<ErrorReason>) {
        self.state.lock().unwrap().refuse_registration = reason;
    }

    pub(crate) fn refuse_aborts(&self) {
        self.state.lock().unwrap().refuses_aborts = true;
    }

    pub(crate) fn overtake_registrations(&self, positions: u64) {
        self.state.lock().unwrap().overtaken_by = positions;
    }

    pub(crate) fn set_identity(&self, identity: ClusterIdentity) {
        self.state.lock().unwrap().identity = Some(identity);
    }

    /// Refuses every further registration as if it came in plain text.
    pub(crate) fn require_tls(&self) {
        self.state.lock().unwrap().requires_tls = true;
    }

    /// Names a certificate as revoked in the replies to registrations.
    pub(crate) fn revoke(&self, serial: &str) {
        self.state.lock().unwrap().revoked.push(serial.to_owned());
    }

    /// Holds every further registration before it is answered.
    pub(crate) fn hold_registrations(&self) -> HeldRegistrations {
        let (sender, begun) = mpsc::unbounded_channel();
        self.state.lock().unwrap().registration_gate = Some(sender);
        HeldRegistrations { begun, permit: None }
    }

    /// Delays the reply to the next inquiry until the sender is dropped.
    pub(crate) fn delay_inquiry(&self) -> oneshot::Sender<()> {
        let (delayed, gate) = oneshot::channel();
        self.state.lock().unwrap().inquiry_gate = Some(gate);
        delayed
    }

    pub(crate) fn fail_inquiries(&self, times: u32) {
        self.state.lock().unwrap().failing_inquiries = times;
    }

    /// Refuses every call that contains an inquiry about this transaction.
    pub(crate) fn refuse_inquiries_about(&self, transaction: TransactionId) {
        self.state.lock().unwrap().refused_inquiry = Some(transaction);
    }

    /// Refuses the inquiry about this transaction, and answers the rest of the call.
    pub(crate) fn refuse_to_answer_about(&self, transaction: Option<TransactionId>) {
        self.state.lock().unwrap().refused_answer = transaction;
    }

    pub(crate) fn inquiries(&self) -> Vec<v1::InquireRequest> {
        self.state.lock().unwrap().inquiries.clone()
    }

    pub(crate) fn commits(&self) -> Vec<v1::CommitTransactionRequest> {
        self.state.lock().unwrap().commits.clone()
    }

    pub(crate) fn aborts(&self) -> Vec<v1::AbortTransactionRequest> {
        self.state.lock().unwrap().aborts.clone()
    }

    pub(crate) fn registrations(&self) -> Vec<v1::RegisterRequest> {
        self.state.lock().unwrap().registrations.clone()
    }
}

struct CoordinatorService(Arc<Mutex<CoordinatorState>>);

impl CoordinatorService {
    fn answer_inquiries(&self, request: v1::InquireRequest) -> Result<Response<v1::InquireReply>, Status> {
        let mut state = self.0.lock().unwrap();
        state.inquiries.push(request.clone());
        if state.failing_inquiries > 0 {
            state.failing_inquiries -= 1;
            return Err(refusal(ErrorReason::NoLeader, "an election is running"));
        }
        let refused = state.refused_inquiry.map(|transaction| transaction.to_string());
        if let Some(refused) = refused
            && request
                .inquiries
                .iter()
                .any(|inquiry| inquiry.transaction == refused)
        {
            return Err(refusal(ErrorReason::Malformed, "simulated refusal"));
        }
        let answer = |inquiry: v1::Inquiry| {
            let transaction = transaction_from_wire(&inquiry.transaction).unwrap();
            let answer = match state.decisions.get(&transaction) {
                _ if state.refused_answer == Some(transaction) => InquiryAnswer::Refused {
                    reason: Some(ErrorReason::UnknownParticipant),
                    message: "simulated refusal".to_owned(),
                },
                Some(decision) => InquiryAnswer::Decided(decision.clone()),
                None => InquiryAnswer::Undecided,
            };
            answer.to_wire(transaction)
        };
        Ok(Response::new(v1::InquireReply {
            cluster: CLUSTER.to_owned(),
            answers: request.inquiries.into_iter().map(answer).collect(),
        }))
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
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
        let reply = self.answer_inquiries(request.into_inner());
        let gate = self.0.lock().unwrap().inquiry_gate.take();
        if let Some(gate) = gate {
            let _ = gate.await;
        }
        reply
    }

    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterReply>, Status> {
        let registration_gate = self.0.lock().unwrap().registration_gate.clone();
        if let Some(begun) = registration_gate {
            let (permit, released) = oneshot::channel();
            // The receiver may have been dropped.
            let _ = begun.send(permit);
            if released.await.is_err() {
                pending::<()>().await;
            }
        }
        let mut state = self.0.lock().unwrap();
        let request = request.into_inner();
        state.registrations.push(request.clone());
        let later_position = match (state.overtaken_by, request.purpose()) {
            (0, _) => 0,
            (positions, Purpose::Renewal) => request.position + positions,
            (_, Purpose::Unspecified) => return Err(refusal(ErrorReason::Outdated, "overtaken")),
        };
        if state.requires_tls {
            return Err(tls_required("TLS only"));
        }
        match state.refuse_registration {
            Some(reason) => Err(refusal(reason, "simulated refusal")),
            None => Ok(Response::new(v1::RegisterReply {
                cluster: CLUSTER.to_owned(),
                identity: state
                    .identity
                    .map_or_else(String::new, |identity| identity.to_string()),
                revoked: state.revoked.clone(),
                later_position,
            })),
        }
    }

    async fn submit(&self, _: Request<v1::SubmitRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        Err(Status::unimplemented("not called by participants"))
    }

    async fn begin(&self, _: Request<v1::BeginRequest>) -> Result<Response<v1::BeginReply>, Status> {
        let mut state = self.0.lock().unwrap();
        state.begun += 1;
        Ok(Response::new(v1::BeginReply {
            spare_ids: Vec::new(),
            identity: String::new(),
            cluster: CLUSTER.to_owned(),
            transaction: super::transaction(state.begun).to_string(),
            level: Level::HIGHEST.0,
        }))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> Result<Response<v1::CommitTransactionReply>, Status> {
        let request = request.into_inner();
        self.0.lock().unwrap().commits.push(request.clone());
        Ok(Response::new(v1::CommitTransactionReply {
            identity: String::new(),
            voting_timeout_ms: 0,
            cluster: CLUSTER.to_owned(),
            transaction: request.transaction,
            outcome: Some(Outcome(Decision::Commit).into()),
            key_state: None,
        }))
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionReply>, Status> {
        let request = request.into_inner();
        let mut state = self.0.lock().unwrap();
        state.aborts.push(request.clone());
        if state.refuses_aborts {
            return Err(refusal(ErrorReason::Malformed, "scripted refusal"));
        }
        Ok(Response::new(v1::AbortTransactionReply {
            identity: String::new(),
            cluster: CLUSTER.to_owned(),
            transaction: request.transaction,
            outcome: Some(Outcome(Decision::Abort(AbortReason::Requested)).into()),
            key_state: None,
        }))
    }

    async fn get_outcome(
        &self,
        _: Request<v1::GetOutcomeRequest>,
    ) -> Result<Response<v1::GetOutcomeReply>, Status> {
        Err(Status::unimplemented("not called by participants"))
    }

    /// Without streams the client falls back to unary calls.
    async fn exchange(
        &self,
        _: Request<Streaming<v1::InitiatorCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        Err(Status::unimplemented("no streams"))
    }
}
