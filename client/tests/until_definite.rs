//! The result of a client's call for every kind of answer, and without an answer.

// A panic fails the test.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Runtime;
use tokio::sync::{Barrier, watch};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};
use tonic_health::server::health_reporter;
use tower::{Layer as _, Service as _, service_fn};
use unanimo_client::{
    AbortReason, CallError, Client, ClientError, ClientOptions, CommitError, Credentials, Decision,
    InteractiveTransaction, Operation, SubmitError, TransactionId,
};
use unanimo_core::{CallNumber, Generation};
use unanimo_harness::{Authority, Proxy, Validity, wait_until};
use unanimo_proto::v1::coordinator_server::{Coordinator, CoordinatorServer};
use unanimo_proto::{
    BRANCH_KEY, BranchReport, BranchState, CallWork, ErrorReason, Outcome, forbidden, refusal, tls_required,
    v1, with_retry_after,
};
use unanimo_transport::exchange::{Answers, Initiators};
use unanimo_transport::{Acceptor, Keepalive, Peer, TcpConnector};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of calls that get no answer. Long enough to send them.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough scripted answers for [`before_timeout`] to repeat a call for three minutes, at about ten attempts a
/// call.
const MANY: usize = 3000;

/// The reaction of the coordinator to one call.
enum Answer {
    Decide(Decision),
    /// Waits at the barrier when a submit arrives, and again before it answers Commit.
    CommitAfter(Arc<Barrier>),
    Fail(Status),
    Hang,
    WrongTransaction,
    NoOutcome,
}

/// A coordinator with scripted answers, which records the requests.
#[derive(Clone)]
struct ScriptedCoordinator {
    answers: Arc<Mutex<VecDeque<Answer>>>,
    requests: Arc<Mutex<Vec<v1::SubmitRequest>>>,
    begun: Arc<AtomicU64>,
    aborts: watch::Sender<Vec<v1::AbortTransactionRequest>>,
    /// The serial numbers of the certificates with which `submit` was called.
    serials: Arc<Mutex<BTreeSet<String>>>,
}

impl ScriptedCoordinator {
    async fn start(answers: impl IntoIterator<Item = Answer>) -> (Self, String) {
        let this = Self {
            answers: Arc::new(Mutex::new(answers.into_iter().collect())),
            requests: Arc::default(),
            begun: Arc::default(),
            aborts: watch::Sender::default(),
            serials: Arc::default(),
        };
        let address = this.serve(None).await;
        (this, address)
    }

    /// Serves plaintext at a new address. With credentials it also accepts TLS.
    async fn serve(&self, credentials: Option<Credentials>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (_, health) = health_reporter();
        let server = Server::builder()
            .add_service(CoordinatorServer::new(self.clone()))
            .add_service(health);
        let incoming = Acceptor::new(listener).incoming_with(credentials);
        tokio::spawn(server.serve_with_incoming(incoming));
        address
    }

    fn requests(&self) -> Vec<v1::SubmitRequest> {
        self.requests.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Coordinator for ScriptedCoordinator {
    type ExchangeStream = Answers<Initiators>;

    async fn submit(&self, request: Request<v1::SubmitRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let serial = Peer::of(request.extensions()).and_then(Peer::serial);
        self.serials.lock().unwrap().extend(serial.map(str::to_owned));
        let request = request.into_inner();
        self.requests.lock().unwrap().push(request.clone());
        let answer = self.answers.lock().unwrap().pop_front().unwrap_or(Answer::Hang);
        let reply = |transaction, outcome| v1::SubmitReply {
            identity: String::new(),
            cluster: "test".to_owned(),
            transaction,
            outcome,
            voting_timeout_ms: 0,
            key_state: None,
        };
        match answer {
            Answer::Decide(decision) => Ok(Response::new(reply(
                request.transaction,
                Some(Outcome(decision).into()),
            ))),
            Answer::Fail(status) => Err(status),
            Answer::CommitAfter(barrier) => {
                barrier.wait().await;
                barrier.wait().await;
                let outcome = Some(Outcome(Decision::Commit).into());
                Ok(Response::new(reply(request.transaction, outcome)))
            }
            Answer::Hang => std::future::pending().await,
            Answer::WrongTransaction => {
                let other = "018bcfe5-687b-7fff-bfff-ffffffffffff".to_owned();
                Ok(Response::new(reply(
                    other,
                    Some(Outcome(Decision::Commit).into()),
                )))
            }
            Answer::NoOutcome => Ok(Response::new(reply(request.transaction, None))),
        }
    }

    async fn begin(&self, _: Request<v1::BeginRequest>) -> Result<Response<v1::BeginReply>, Status> {
        let number = self.begun.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(v1::BeginReply {
            spare_ids: Vec::new(),
            identity: String::new(),
            cluster: "test".to_owned(),
            transaction: format!("018bcfe5-687b-7fff-bfff-{number:012}"),
            level: 0,
        }))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> Result<Response<v1::CommitTransactionReply>, Status> {
        let answer = self.answers.lock().unwrap().pop_front();
        match answer.unwrap_or(Answer::Hang) {
            Answer::Decide(decision) => Ok(Response::new(v1::CommitTransactionReply {
                identity: String::new(),
                cluster: "test".to_owned(),
                transaction: request.into_inner().transaction,
                outcome: Some(Outcome(decision).into()),
                voting_timeout_ms: 0,
                key_state: None,
            })),
            Answer::Fail(status) => Err(status),
            Answer::CommitAfter(_) | Answer::Hang | Answer::WrongTransaction | Answer::NoOutcome => {
                std::future::pending().await
            }
        }
    }

    async fn abort(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionReply>, Status> {
        let request = request.into_inner();
        let transaction = request.transaction.clone();
        self.aborts.send_modify(|aborts| aborts.push(request));
        Ok(Response::new(v1::AbortTransactionReply {
            identity: String::new(),
            cluster: "test".to_owned(),
            transaction,
            outcome: Some(Outcome(Decision::Abort(AbortReason::Requested)).into()),
            key_state: None,
        }))
    }

    async fn get_outcome(
        &self,
        request: Request<v1::GetOutcomeRequest>,
    ) -> Result<Response<v1::GetOutcomeReply>, Status> {
        let known = match self.answers.lock().unwrap().pop_front() {
            Some(Answer::Decide(decision)) => v1::get_outcome_reply::Known::Outcome(Outcome(decision).into()),
            Some(Answer::Fail(status)) => return Err(status),
            _ => v1::get_outcome_reply::Known::Undecided(v1::Undecided {}),
        };
        Ok(Response::new(v1::GetOutcomeReply {
            identity: String::new(),
            cluster: "test".to_owned(),
            transaction: request.into_inner().transaction,
            known: Some(known),
            key_state: None,
        }))
    }

    async fn get_revocations(
        &self,
        _: Request<v1::GetRevocationsRequest>,
    ) -> Result<Response<v1::GetRevocationsReply>, Status> {
        Ok(Response::new(v1::GetRevocationsReply::default()))
    }

    async fn report_waits(
        &self,
        _: Request<v1::ReportWaitsRequest>,
    ) -> Result<Response<v1::ReportWaitsReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn inquire(&self, _: Request<v1::InquireRequest>) -> Result<Response<v1::InquireReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn register(&self, _: Request<v1::RegisterRequest>) -> Result<Response<v1::RegisterReply>, Status> {
        Err(refusal(ErrorReason::Outdated, "from an old copy"))
    }

    /// Refuses the stream, so that the client falls back to unary calls.
    async fn exchange(
        &self,
        _: Request<Streaming<v1::InitiatorCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        Err(Status::unimplemented("no streams"))
    }
}

/// A client behind a [load balancer](Proxy::first_then), and that balancer.
async fn balanced_client(first: &str, later: Option<&str>, attempt_timeout: Duration) -> (Client, Proxy) {
    let balancer = Proxy::first_then(first, later).await;
    let mut options = ClientOptions::new("test".parse().unwrap(), [balancer.address()]);
    options.attempt_timeout = attempt_timeout;
    // On a busy machine a late ping must not end the first connection.
    let keepalive = Keepalive {
        connect_timeout: TIMEOUT,
        interval: TIMEOUT,
        timeout: TIMEOUT,
    };
    (
        Client::new(
            options,
            &TcpConnector {
                keepalive,
                ..TcpConnector::default()
            },
        )
        .unwrap(),
        balancer,
    )
}

fn client(addresses: &[&str]) -> Client {
    client_with(addresses, TIMEOUT)
}

fn client_with(addresses: &[&str], attempt_timeout: Duration) -> Client {
    let mut options = ClientOptions::new("test".parse().unwrap(), addresses.iter().copied());
    options.attempt_timeout = attempt_timeout;
    Client::new(options, &TcpConnector::default()).unwrap()
}

async fn submit(client: &Client, timeout: Duration) -> (TransactionId, Result<Decision, SubmitError>) {
    let transaction = client.new_transaction();
    let branches = vec![("a".parse().unwrap(), Operation::new("x"))];
    (transaction, client.submit(transaction, branches, timeout).await)
}

/// Submits transactions through `client`, each with a new id from `id_source`, until the coordinator has
/// received one, and returns that transaction with its error. On a busy machine the first attempts may time
/// out before they arrive.
async fn submit_until_received(
    coordinator: &ScriptedCoordinator,
    id_source: &Client,
    client: &Client,
) -> (TransactionId, SubmitError) {
    let mut timeout = SHORT_TIMEOUT;
    loop {
        let transaction = id_source.new_transaction();
        let branches = vec![("a".parse().unwrap(), Operation::new("x"))];
        let submitted = client.submit(transaction, branches, timeout).await;
        if !coordinator.requests().is_empty() || timeout > TIMEOUT {
            return (transaction, submitted.unwrap_err());
        }
        timeout *= 2;
    }
}

/// Repeats `call` until it returns before `SHORT_TIMEOUT`, which the client does when its next attempt would
/// start after the timeout. On a busy machine the timeout may instead cut off an attempt and leave the
/// outcome unknown; such a result is discarded.
async fn before_timeout<T>(call: impl AsyncFn() -> T) -> T {
    let deadline = Instant::now() + TIMEOUT * 3;
    loop {
        let begun = Instant::now();
        let result = call().await;
        if begun.elapsed() < SHORT_TIMEOUT {
            return result;
        }
        assert!(begun < deadline, "every call timed out");
    }
}

fn no_leader() -> Answer {
    Answer::Fail(with_retry_after(
        ErrorReason::NoLeader,
        "electing",
        Duration::from_millis(5),
    ))
}

#[tokio::test]
async fn every_indefinite_answer_is_retried_with_the_same_id_and_branches() {
    let indefinite = [
        no_leader(),
        Answer::Fail(with_retry_after(
            ErrorReason::Overloaded,
            "busy",
            Duration::from_millis(5),
        )),
        Answer::Fail(refusal(ErrorReason::OutcomeUnknown, "lost the leadership")),
        Answer::Fail(refusal(ErrorReason::StorageFailed, "disk")),
        Answer::Fail(Status::internal("proxy")),
        Answer::Hang,
        Answer::WrongTransaction,
        Answer::NoOutcome,
        Answer::Decide(Decision::Commit),
    ];
    let attempts = indefinite.len();
    // On a busy machine an answer may arrive after the timeout of its attempt.
    let more = std::iter::repeat_with(|| Answer::Decide(Decision::Commit)).take(10);
    let (coordinator, address) = ScriptedCoordinator::start(indefinite.into_iter().chain(more)).await;
    let client = client_with(&[&address], Duration::from_secs(3));
    let (transaction, result) = submit(&client, TIMEOUT).await;
    assert_eq!(result.unwrap(), Decision::Commit);
    let requests = coordinator.requests();
    assert!(requests.len() >= attempts, "{} attempts", requests.len());
    assert!(
        requests.iter().all(|request| *request == requests[0]),
        "every attempt must send the same request"
    );
    assert_eq!(requests[0].transaction, transaction.to_string());
}

#[tokio::test]
async fn an_abort_is_an_outcome_and_not_an_error() {
    let (_coordinator, address) =
        ScriptedCoordinator::start([Answer::Decide(Decision::Abort(AbortReason::Requested))]).await;
    let (_, result) = submit(&client(&[&address]), TIMEOUT).await;
    assert_eq!(result.unwrap(), Decision::Abort(AbortReason::Requested));
}

#[tokio::test]
async fn the_client_fails_over_from_a_node_that_is_down() {
    let (coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let (_port, gone) = closed_port();
    let (_, result) = submit(&client(&[&gone, &address]), TIMEOUT).await;
    assert_eq!(result.unwrap(), Decision::Commit);
    assert_eq!(coordinator.requests().len(), 1);
}

#[tokio::test]
async fn cancelled_calls_fail_over_from_a_frozen_node() {
    let (_coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    // The kernel accepts connections, but no task reads from them.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [frozen.local_addr().unwrap().to_string(), address];
    let options = ClientOptions::new("test".parse().unwrap(), addresses.iter().map(String::as_str));
    // Long timeouts, so that only the cancellation can cause the failover.
    let keepalive = Keepalive {
        timeout: TIMEOUT,
        ..Keepalive::default()
    };
    let client = Client::new(
        ClientOptions {
            attempt_timeout: TIMEOUT,
            ..options
        },
        &TcpConnector {
            keepalive,
            ..TcpConnector::default()
        },
    )
    .unwrap();
    let mut call = Box::pin(submit(&client, TIMEOUT));
    // The timeout starts once the call has connected, because a call that has barely waited causes no
    // failover.
    let _connection = tokio::select! {
        _ = &mut call => panic!("the call ended before it connected"),
        accepted = frozen.accept() => accepted.unwrap(),
    };
    let cancelled = tokio::time::timeout(Duration::from_millis(200), call).await;
    assert!(cancelled.is_err());
    assert_eq!(submit(&client, TIMEOUT / 2).await.1.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn after_a_timeout_the_outcome_is_unknown_and_never_an_abort() {
    let (coordinator, address) = ScriptedCoordinator::start([]).await;
    let client = client(&[&address]);
    let (transaction, error) = submit_until_received(&coordinator, &client, &client).await;
    assert!(!error.is_definite());
    let text = error.to_string();
    assert!(
        text.contains("unknown") && text.contains(&transaction.to_string()) && text.contains("same id"),
        "{text}"
    );
}

#[tokio::test]
async fn a_refusal_is_definite_unless_an_earlier_attempt_may_have_started_the_transaction() {
    let refuse = || Answer::Fail(refusal(ErrorReason::UnknownParticipant, "who is a?"));
    // A refusal for lack of a leader is definite, and so is a call to a node that is down.
    let (_one, address) = ScriptedCoordinator::start([no_leader(), refuse()]).await;
    let (_port, gone) = closed_port();
    let (_, result) = submit(&client(&[&gone, &address, &address]), TIMEOUT).await;
    let error = result.unwrap_err();
    assert!(error.is_definite(), "{error}");
    assert!(error.to_string().contains("who is a?"), "{error}");
    // An attempt with an unknown outcome may have started the transaction.
    let (_two, address) =
        ScriptedCoordinator::start([Answer::Fail(Status::internal("proxy")), refuse()]).await;
    let (_, result) = submit(&client(&[&address]), TIMEOUT).await;
    let error = result.unwrap_err();
    assert!(!error.is_definite(), "{error}");
}

#[tokio::test]
async fn a_forgotten_transaction_may_have_committed() {
    let expired = || Answer::Fail(refusal(ErrorReason::Expired, "older than the window"));
    // `EXPIRED` from the first attempt, or after an attempt with an unknown outcome.
    for before in [None, Some(Answer::Fail(Status::internal("proxy")))] {
        let script = || before.as_ref().map(|_| Answer::Fail(Status::internal("proxy")));
        let (_coordinator, address) =
            ScriptedCoordinator::start(script().into_iter().chain([expired()])).await;
        // Another process has generated the id, and may have submitted it.
        let transaction: TransactionId = "018bcfe5-687b-7fff-bfff-000000000001".parse().unwrap();
        let branches = vec![("a".parse().unwrap(), Operation::new("x"))];
        let submitted = client(&[&address]).submit(transaction, branches, TIMEOUT).await;
        let error = submitted.unwrap_err();
        assert!(matches!(error, SubmitError::Expired { .. }), "{error}");
        assert!(!error.is_definite() && error.to_string().contains(&transaction.to_string()));

        let (_coordinator, address) =
            ScriptedCoordinator::start(script().into_iter().chain([expired()])).await;
        let members = ["a".parse().unwrap()].into();
        let committed = client(&[&address]).commit(transaction, &members, TIMEOUT).await;
        let error = committed.unwrap_err();
        assert!(matches!(error, CommitError::Expired { .. }), "{error}");
        assert!(!error.is_definite() && error.to_string().contains(&transaction.to_string()));
    }
}

#[tokio::test]
async fn the_error_for_a_new_id_with_a_refused_timestamp_names_the_clock() {
    let branches = || vec![("a".parse().unwrap(), Operation::new("x"))];
    let key = "order 4711".parse().unwrap();
    // A premature id becomes valid later, so a copy of the request may still start it.
    for (reason, is_definite) in [(ErrorReason::Expired, true), (ErrorReason::Premature, false)] {
        let refused =
            || std::iter::repeat_with(move || Answer::Fail(refusal(reason, "id out of range"))).take(MANY);
        let (_coordinator, address) = ScriptedCoordinator::start(refused()).await;
        let client = client(&[&address]);
        let (_, submitted) = before_timeout(async || submit(&client, SHORT_TIMEOUT).await).await;
        let keyed = async || client.submit_with_key(&key, branches(), SHORT_TIMEOUT).await;
        for error in [submitted.unwrap_err(), before_timeout(keyed).await.unwrap_err()] {
            assert_eq!(
                matches!(&error, SubmitError::Refused { reason: received, .. } if *received == reason),
                is_definite,
                "{error}"
            );
            let text = error.to_string();
            assert!(
                text.contains("clock of this machine is wrong") && text.contains("id out of range"),
                "{text}"
            );
        }
    }
    // An attempt with an unknown outcome may have arrived before the id expired.
    let expired = Answer::Fail(refusal(ErrorReason::Expired, "older than the window"));
    let (_coordinator, address) =
        ScriptedCoordinator::start([Answer::Fail(Status::internal("proxy")), expired]).await;
    let (_, submitted) = submit(&client(&[&address]), TIMEOUT).await;
    let error = submitted.unwrap_err();
    assert!(matches!(error, SubmitError::Expired { .. }), "{error}");
}

/// The reason why a new transaction was refused without effect.
fn why_refused((_, submitted): (TransactionId, Result<Decision, SubmitError>)) -> (ErrorReason, String) {
    let error = submitted.unwrap_err();
    assert!(error.is_definite(), "{error}");
    match error {
        SubmitError::Refused { reason, message } => (reason, message),
        error => panic!("{error}"),
    }
}

/// An address that refuses connections, as long as the socket holds its port.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test]
async fn a_request_that_reached_no_coordinator_had_no_effect() {
    let (_port, address) = closed_port();
    let submitted = before_timeout(async || submit(&client(&[&address]), SHORT_TIMEOUT).await).await;
    let (reason, message) = why_refused(submitted);
    assert_eq!(reason, ErrorReason::NoLeader);
    assert!(
        message.contains(&address) && message.contains("Connection refused"),
        "{message}"
    );
    // The connection is neither accepted nor refused: the last attempt times out while it connects.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent = socket.listen(1).unwrap();
    let address = silent.local_addr().unwrap();
    let fill = || std::net::TcpStream::connect_timeout(&address, Duration::from_millis(200));
    let _queue: Vec<_> = std::iter::from_fn(|| fill().ok()).collect();
    let submitted = submit(&client(&[&address.to_string()]), SHORT_TIMEOUT).await;
    let (reason, message) = why_refused(submitted);
    assert_eq!(reason, ErrorReason::NoLeader);
    assert!(message.contains(&address.to_string()), "{message}");
}

/// A proxy may have sent the request to a leader that commits it, and show the client only the refusals of
/// its own retries.
#[tokio::test]
async fn a_request_that_was_refused_temporarily_until_its_timeout_has_an_unknown_outcome() {
    for reason in [ErrorReason::NoLeader, ErrorReason::Overloaded] {
        let (_coordinator, address) = ScriptedCoordinator::start(temporary_refusals(reason)).await;
        let client = client(&[&address]);
        let (_, submitted) = before_timeout(async || submit(&client, SHORT_TIMEOUT).await).await;
        let error = submitted.unwrap_err();
        assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
        assert!(error.to_string().contains("not now"), "{error}");
        let committed =
            before_timeout(async || begin_joined(&client).await.commit(SHORT_TIMEOUT).await).await;
        let error = committed.unwrap_err();
        assert!(matches!(error, CommitError::Unknown { .. }), "{error}");
        assert!(error.to_string().contains("not now"), "{error}");
    }
}

/// Temporary refusals, with retry hints that allow three attempts within `SHORT_TIMEOUT`.
fn temporary_refusals(reason: ErrorReason) -> impl Iterator<Item = Answer> {
    let busy = move |hint| Answer::Fail(with_retry_after(reason, "not now", hint));
    let soon = std::iter::repeat_n(Duration::from_millis(5), 2);
    soon.chain(std::iter::repeat_n(SHORT_TIMEOUT, MANY)).map(busy)
}

#[tokio::test]
async fn a_refused_retry_leaves_the_outcome_unknown() {
    let branches = || vec![("a".parse().unwrap(), Operation::new("x"))];
    let members = ["a".parse().unwrap()].into();
    // The leader records Commit and dies before it answers; the other nodes have no majority.
    let without_majority = temporary_refusals(ErrorReason::NoLeader);
    let (leader, address) =
        ScriptedCoordinator::start(std::iter::once(Answer::Hang).chain(without_majority)).await;
    let id_source = client(&[&address]);
    let (transaction, first) = submit_until_received(&leader, &id_source, &id_source).await;
    assert!(matches!(first, SubmitError::Unknown { .. }), "{first:?}");
    let again = id_source.submit(transaction, branches(), SHORT_TIMEOUT).await;
    assert!(matches!(again, Err(SubmitError::Unknown { .. })), "{again:?}");

    // A new process has read the id from its database.
    let (_port, gone) = closed_port();
    let mut coordinators = vec![gone];
    for reason in [
        ErrorReason::NoLeader,
        ErrorReason::Overloaded,
        ErrorReason::Premature,
    ] {
        coordinators.push(ScriptedCoordinator::start(temporary_refusals(reason)).await.1);
    }
    for address in coordinators {
        let client = client(&[&address]);
        let error = client
            .submit(transaction, branches(), SHORT_TIMEOUT)
            .await
            .unwrap_err();
        assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
        let error = client
            .commit(transaction, &members, SHORT_TIMEOUT)
            .await
            .unwrap_err();
        assert!(matches!(error, CommitError::Unknown { .. }), "{error}");
    }
}

#[tokio::test]
async fn an_unaccepted_keyed_call_has_an_unknown_outcome() {
    let (_port, gone) = closed_port();
    let mut coordinators = vec![gone];
    for reason in [ErrorReason::NoLeader, ErrorReason::Overloaded] {
        coordinators.push(ScriptedCoordinator::start(temporary_refusals(reason)).await.1);
    }
    for address in coordinators {
        let key = "order 4711".parse().unwrap();
        let branches = vec![("a".parse().unwrap(), Operation::new("x"))];
        let submitted = client(&[&address])
            .submit_with_key(&key, branches, SHORT_TIMEOUT)
            .await;
        let error = submitted.unwrap_err();
        assert!(matches!(error, SubmitError::KeyUnknown { .. }), "{error}");
    }
}

#[tokio::test]
async fn an_id_is_new_until_any_client_of_the_process_has_submitted_it() {
    let (leader, address) = ScriptedCoordinator::start([]).await;
    let (_port, gone) = closed_port();
    let (id_source, other) = (client(&[&gone]), client(&[&address]));
    let (transaction, error) = submit_until_received(&leader, &id_source, &other).await;
    assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
    let branches = vec![("a".parse().unwrap(), Operation::new("x"))];
    let again = id_source.submit(transaction, branches, SHORT_TIMEOUT).await;
    let error = again.unwrap_err();
    assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
}

#[tokio::test]
async fn a_refusal_warns_if_an_earlier_call_may_commit() {
    let refuse = || Answer::Fail(refusal(ErrorReason::UnknownParticipant, "who is a?"));
    let (_coordinator, address) = ScriptedCoordinator::start(std::iter::repeat_with(refuse).take(10)).await;
    let client = client(&[&address]);
    let branches = || vec![("a".parse().unwrap(), Operation::new("x"))];
    let members = ["a".parse().unwrap()].into();
    let may_commit = "may still commit";

    let (transaction, first) = submit(&client, TIMEOUT).await;
    let text = first.unwrap_err().to_string();
    assert!(text.contains("who is a?") && !text.contains(may_commit), "{text}");
    let text = begin_joined(&client)
        .await
        .commit(TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(text.contains("who is a?") && !text.contains(may_commit), "{text}");

    let again = client.submit(transaction, branches(), TIMEOUT).await.unwrap_err();
    let key = "order 4711".parse().unwrap();
    let keyed = client
        .submit_with_key(&key, branches(), TIMEOUT)
        .await
        .unwrap_err();
    let too_large = vec![("a".parse().unwrap(), Operation::new(vec![b'x'; 5 << 20]))];
    let too_large = client.submit(transaction, too_large, TIMEOUT).await.unwrap_err();
    for error in [again, keyed, too_large] {
        assert!(matches!(error, SubmitError::Refused { .. }), "{error}");
        assert!(error.to_string().contains(may_commit), "{error}");
    }
    let error = client.commit(transaction, &members, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CommitError::Refused { .. }), "{error}");
    assert!(error.to_string().contains(may_commit), "{error}");
}

#[tokio::test]
async fn a_request_over_the_message_limit_is_not_sent_and_other_calls_succeed() {
    let (coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let client = client(&[&address]);
    let operation = |bytes| Operation::new(vec![b'x'; bytes]);
    let one = vec![("a".parse().unwrap(), operation(5 << 20))];
    let many = (0..100).map(|n| (format!("p{n}").parse().unwrap(), operation(48 << 10)));
    let (one, many, other) = tokio::join!(
        client.submit(client.new_transaction(), one, TIMEOUT),
        client.submit(client.new_transaction(), many.collect(), TIMEOUT),
        submit(&client, TIMEOUT),
    );
    assert_eq!(other.1.unwrap(), Decision::Commit);
    for (error, expected) in [
        (one.unwrap_err(), ["operation for a has 5242880 bytes", "49152"]),
        (
            many.unwrap_err(),
            ["more than 64 branches", "the limit is 4194304"],
        ),
    ] {
        assert!(
            matches!(
                &error,
                SubmitError::Refused {
                    reason: ErrorReason::Malformed,
                    ..
                }
            ),
            "{error}"
        );
        let text = error.to_string();
        assert!(expected.iter().all(|expected| text.contains(expected)), "{text}");
    }
    let members = (0..100_000).map(|n| format!("participant-{n:050}").parse().unwrap());
    let committed = client
        .commit(client.new_transaction(), &members.collect(), TIMEOUT)
        .await;
    let error = committed.unwrap_err();
    assert!(
        error.is_definite() && error.to_string().contains("4194304"),
        "{error}"
    );
    assert_eq!(coordinator.requests().len(), 1);
}

#[tokio::test]
async fn short_voting_timeouts_are_rounded_up_and_not_sent_as_the_default() {
    for (asked, sent) in [
        (None, 0),
        (Some(Duration::ZERO), 0),
        (Some(Duration::from_micros(900)), 1),
        (Some(Duration::from_micros(1001)), 2),
        (Some(Duration::MAX), u32::MAX),
    ] {
        let (coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
        let mut options = ClientOptions::new("test".parse().unwrap(), [address]);
        options.voting_timeout = asked;
        let client = Client::new(options, &TcpConnector::default()).unwrap();
        submit(&client, TIMEOUT).await.1.unwrap();
        assert_eq!(coordinator.requests()[0].voting_timeout_ms, sent, "{asked:?}");
    }
}

/// An interactive transaction that participant `a` has joined.
async fn begin_joined(client: &Client) -> InteractiveTransaction {
    let transaction = client.begin(TIMEOUT).await.unwrap();
    let report = BranchReport {
        cluster: "test".parse().unwrap(),
        transaction: transaction.transaction(),
        participant: "a".parse().unwrap(),
        generation: Generation(1),
        state: BranchState::Joined,
        work: CallWork {
            call: CallNumber::new(1),
            operations: 1,
        },
    };
    let service = service_fn(|_: http::Request<()>| {
        let response = http::Response::builder().header(BRANCH_KEY, report.to_wire());
        ready(Ok::<_, Infallible>(response.body(()).unwrap()))
    });
    let mut channel = transaction.layer().layer(service);
    channel.call(http::Request::new(())).await.unwrap();
    transaction
}

#[tokio::test]
async fn a_node_without_spare_ids_is_asked_for_each_transaction() {
    let (coordinator, address) = ScriptedCoordinator::start([]).await;
    let client = Client::connect("test".parse().unwrap(), [address]).unwrap();
    for _ in 0..3 {
        let aborted = begin_joined(&client).await.abort(TIMEOUT).await;
        assert_eq!(aborted.unwrap(), Decision::Abort(AbortReason::Requested));
    }
    assert_eq!(coordinator.begun.load(Ordering::SeqCst), 3);
    assert_eq!(coordinator.aborts.borrow().len(), 3);
}

#[tokio::test]
async fn a_forgotten_interactive_transaction_may_have_committed() {
    let refuse = |reason| Answer::Fail(refusal(reason, "why"));
    let (coordinator, address) = ScriptedCoordinator::start([
        refuse(ErrorReason::Expired),
        refuse(ErrorReason::UnknownParticipant),
    ])
    .await;
    let client = client(&[&address]);
    let forgotten = begin_joined(&client).await;
    let id = forgotten.transaction().to_string();
    let error = forgotten.commit(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CommitError::Expired { .. }), "{error}");
    assert!(!error.is_definite() && error.to_string().contains(&id), "{error}");
    // A refused commit aborts the transaction, so that its holds are released. The expired transaction must
    // not be aborted: if it were, its abort would arrive first and fail the assertions below.
    let refused = begin_joined(&client).await;
    let id = refused.transaction().to_string();
    let error = refused.commit(TIMEOUT).await.unwrap_err();
    assert!(
        matches!(error, CommitError::Refused { .. }) && error.is_definite(),
        "{error}"
    );
    let mut aborts = coordinator.aborts.subscribe();
    let aborts = aborts.wait_for(|aborts| !aborts.is_empty()).await.unwrap();
    assert_eq!(aborts[0].transaction, id);
    assert_eq!(aborts[0].participants, ["a"]);
}

#[tokio::test]
async fn a_cancelled_commit_is_aborted_after_its_timeout() {
    let (coordinator, address) = ScriptedCoordinator::start([]).await;
    let (client, mut aborts, begun) = (
        client(&[&address]),
        coordinator.aborts.subscribe(),
        Instant::now(),
    );
    // Repeats, because a stall can make the only abort call time out.
    for _ in 0..3 {
        assert!(
            begin_joined(&client)
                .await
                .commit(SHORT_TIMEOUT)
                .now_or_never()
                .is_none()
        );
        if tokio::time::timeout(TIMEOUT / 3, aborts.changed()).await.is_ok() {
            return assert!(begun.elapsed() >= SHORT_TIMEOUT);
        }
    }
    panic!("no abort");
}

#[tokio::test]
async fn an_initial_backoff_of_zero_grows() {
    let failures = std::iter::repeat_with(|| Answer::Fail(Status::unavailable("down"))).take(10);
    let (_coordinator, address) =
        ScriptedCoordinator::start(failures.chain([Answer::Decide(Decision::Commit)])).await;
    let mut options = ClientOptions::new("test".parse().unwrap(), [address]);
    (
        options.first_pause,
        options.longest_pause,
        options.attempt_timeout,
    ) = (Duration::ZERO, TIMEOUT, TIMEOUT);
    let (client, begun) = (
        Client::new(options, &TcpConnector::default()).unwrap(),
        Instant::now(),
    );
    assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit);
    // 1 + 2 + ... + 512 ms.
    assert!(begun.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn a_premature_id_is_retried_until_the_timeout() {
    let premature = || Answer::Fail(refusal(ErrorReason::Premature, "a day ahead"));
    // A retry may succeed: time passes, and another leader's clock may differ.
    let (_coordinator, address) =
        ScriptedCoordinator::start([premature(), premature(), Answer::Decide(Decision::Commit)]).await;
    let (_, result) = submit(&client(&[&address]), TIMEOUT).await;
    assert_eq!(result.unwrap(), Decision::Commit);

    let forever = || std::iter::repeat_with(premature).take(MANY);
    let (coordinator, address) = ScriptedCoordinator::start(forever()).await;
    let (_, result) = before_timeout(async || submit(&client(&[&address]), SHORT_TIMEOUT).await).await;
    let error = result.unwrap_err();
    assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
    assert!(coordinator.requests().len() > 1);

    let unknown = Answer::Fail(Status::internal("proxy"));
    let (coordinator, address) = ScriptedCoordinator::start(std::iter::once(unknown).chain(forever())).await;
    let client = client(&[&address]);
    let (_, error) = submit_until_received(&coordinator, &client, &client).await;
    assert!(matches!(error, SubmitError::Unknown { .. }), "{error}");
}

/// The client fails over, because the refusing node may be misconfigured.
#[tokio::test]
async fn the_next_call_fails_over_after_a_refusal() {
    let refused = || Answer::Fail(forbidden("this certificate has another name"));
    let (one, its_address) = ScriptedCoordinator::start([refused(), refused()]).await;
    let (other, address) = ScriptedCoordinator::start([refused(), refused()]).await;
    let client = client(&[&its_address, &address]);
    for _ in 0..2 {
        submit(&client, TIMEOUT).await.1.unwrap_err();
    }
    assert_eq!((one.requests().len(), other.requests().len()), (1, 1));
}

/// A client may lack permission for just one participant, so a single refusal must not move its other calls
/// away from the leader.
#[tokio::test]
async fn after_an_accepted_call_only_a_second_refusal_causes_failover() {
    let accepted = || Answer::Decide(Decision::Commit);
    let refused = || Answer::Fail(forbidden("this client may not use the participant"));
    let answers = [accepted(), refused(), accepted(), refused(), refused()];
    let (one, its_address) = ScriptedCoordinator::start(answers).await;
    let (other, address) = ScriptedCoordinator::start(std::iter::repeat_with(accepted).take(5)).await;
    let client = client(&[&its_address, &address]);
    for is_accepted in [true, false, true, false, false, true] {
        let (_, decided) = submit(&client, TIMEOUT).await;
        assert_eq!(decided.is_ok(), is_accepted, "{decided:?}");
    }
    assert_eq!((one.requests().len(), other.requests().len()), (5, 1));
}

#[tokio::test]
async fn an_answer_clears_a_recorded_tls_failure() {
    let refuse = || Answer::Fail(tls_required("TLS only"));
    let forbid = Answer::Fail(forbidden("this certificate has another name"));
    let (_coordinator, address) = ScriptedCoordinator::start([refuse(), refuse(), refuse(), forbid]).await;
    let client = client(&[&address]);
    for is_refused in [true, false] {
        submit(&client, TIMEOUT).await.1.unwrap_err();
        assert_eq!(client.is_refused_by_all(), is_refused);
    }
}

#[tokio::test]
async fn a_query_reports_the_refusal_of_its_retry() {
    let (_coordinator, address) = ScriptedCoordinator::start([
        Answer::Fail(Status::internal("proxy")),
        Answer::Fail(refusal(ErrorReason::WrongCluster, "wrong cluster name")),
    ])
    .await;
    let client = client(&[&address]);
    let error = client
        .outcome(client.new_transaction(), TIMEOUT)
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Refused { .. }), "{error}");
}

#[tokio::test]
async fn an_idempotency_key_returns_its_transaction_and_an_unknown_outcome_names_the_key() {
    let key = "order 4711".parse().unwrap();
    let branches = || vec![("a".parse().unwrap(), Operation::new("x"))];
    let (coordinator, address) = ScriptedCoordinator::start([no_leader(), Answer::WrongTransaction]).await;
    let received = client(&[&address])
        .submit_with_key(&key, branches(), TIMEOUT)
        .await;
    let (transaction, decision) = received.unwrap();
    assert_eq!(
        (transaction.to_string().as_str(), decision),
        ("018bcfe5-687b-7fff-bfff-ffffffffffff", Decision::Commit)
    );
    let requests = coordinator.requests();
    assert!(
        requests.iter().all(|request| *request == requests[0]),
        "{requests:?}"
    );
    assert_eq!(requests[0].idempotency_key, "order 4711");

    let (_silent, address) = ScriptedCoordinator::start([]).await;
    let received = client(&[&address])
        .submit_with_key(&key, branches(), SHORT_TIMEOUT)
        .await;
    let error = received.unwrap_err();
    assert!(!error.is_definite());
    let text = error.to_string();
    assert!(
        text.contains("unknown") && text.contains("\"order 4711\"") && text.contains("same key"),
        "{text}"
    );
}

#[tokio::test]
async fn huge_retry_hints_and_timeouts_do_not_overflow() {
    let forever = Duration::from_secs(i64::MAX as u64);
    let hint = Answer::Fail(with_retry_after(ErrorReason::NoLeader, "electing", forever));
    let (_coordinator, address) = ScriptedCoordinator::start([hint, Answer::Decide(Decision::Commit)]).await;
    let (_, result) = submit(&client(&[&address]), Duration::MAX).await;
    assert_eq!(result.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn queries_are_answered_retried_or_refused() {
    let (_coordinator, address) =
        ScriptedCoordinator::start([no_leader(), Answer::Decide(Decision::Commit)]).await;
    let client = client(&[&address]);
    let transaction = client.new_transaction();
    assert_eq!(
        client.outcome(transaction, TIMEOUT).await.unwrap(),
        Some(Decision::Commit)
    );
    assert_eq!(client.outcome(transaction, TIMEOUT).await.unwrap(), None);
    let registering = unanimo_proto::RegisterMessage {
        participant: "a".parse().unwrap(),
        registration: unanimo_core::table::RegistryEntry {
            addresses: unanimo_core::table::Addresses::One("127.0.0.1:1".to_owned()),
            witness: Default::default(),
        },
        purpose: unanimo_core::registration::RegistrationPurpose::Start,
    };
    let error = client.register(&registering, TIMEOUT).await.unwrap_err();
    assert!(
        matches!(
            error,
            CallError::Refused {
                reason: ErrorReason::Outdated,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn a_client_needs_a_valid_address() {
    let cluster: unanimo_client::ClusterId = "test".parse().unwrap();
    let none: [&str; 0] = [];
    assert!(matches!(
        Client::connect(cluster.clone(), none),
        Err(ClientError::NoCoordinators)
    ));
    for address in [
        "not an address",
        "127.0.0.1",
        "127.0.0.1:0",
        "https://127.0.0.1:7101",
        "::1:7101",
    ] {
        let error = Client::connect(cluster.clone(), ["127.0.0.1:7101", address]);
        let error = error.err().unwrap().to_string();
        assert!(
            error.contains(&format!("{address:?} is not an address")) && error.contains("host:port"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    let commits = std::iter::repeat_with(|| Answer::Decide(Decision::Commit)).take(MANY);
    let (_coordinator, address) = ScriptedCoordinator::start(commits).await;
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another
    // machine.
    let remote = address.replace("127.0.0.1", "127.1");
    let refused = Client::connect("test".parse().unwrap(), [&address, &remote]);
    let refused = refused.err().unwrap().to_string();
    for expected in [&remote, "allow_plain_text", "share their idempotency keys"] {
        assert!(refused.contains(expected), "{refused}");
    }
    let options = ClientOptions::new("test".parse().unwrap(), [remote]);
    let allowed = Client::new(options, &TcpConnector::allow_plain_text(true)).unwrap();
    assert_eq!(submit(&allowed, TIMEOUT).await.1.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn an_address_may_have_a_scheme_a_slash_and_spaces() {
    let (_coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let (_, result) = submit(&client(&[&format!(" http://{address}/ ")]), TIMEOUT).await;
    assert_eq!(result.unwrap(), Decision::Commit);
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

#[test]
fn a_client_works_in_every_runtime() {
    let servers = tokio::runtime::Runtime::new().unwrap();
    let decide = || Answer::Decide(Decision::Commit);
    let (_coordinator, address) = servers.block_on(ScriptedCoordinator::start(
        std::iter::repeat_with(decide).take(10),
    ));
    let client = client(&[&address]);
    let submit = |runtime: &Runtime| runtime.block_on(submit(&client, TIMEOUT)).1.unwrap();
    let (first, second) = (runtime(), runtime());
    assert_eq!(submit(&first), Decision::Commit);
    // The first runtime is not polled meanwhile.
    assert_eq!(submit(&second), Decision::Commit);
    assert_eq!(submit(&first), Decision::Commit);
    drop((first, second));
    assert_eq!(submit(&runtime()), Decision::Commit);
    // There are no timers and no network outside of a runtime.
    let outside = client.outcome(client.new_transaction(), TIMEOUT).now_or_never();
    let error = outside.unwrap().unwrap_err().to_string();
    assert!(error.contains("inside a tokio runtime"), "{error}");
}

#[tokio::test]
async fn a_call_fails_before_its_timeout_if_no_node_accepts_the_client_certificate() {
    let (authority, other) = (Authority::new("authority"), Authority::new("other authority"));
    let (coordinator, _) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let mut nodes = Vec::new();
    for node in ["node/1", "node/2"] {
        let credentials = Credentials::open(authority.folder(node)).unwrap();
        nodes.push(coordinator.serve(Some(credentials)).await);
    }
    let connect = |authority: &Authority| {
        let credentials = Credentials::open(authority.folder("client/billing")).unwrap();
        Client::connect_with(credentials, "test".parse().unwrap(), nodes.clone()).unwrap()
    };
    // The call must fail fast: its timeout exceeds the test's time limit.
    let (_, refused) = submit(&connect(&other), Duration::from_secs(3600)).await;
    let refused = refused.unwrap_err();
    assert!(refused.is_definite(), "{refused}");
    assert!(refused.to_string().contains("authority"), "{refused}");
    let (_, decided) = submit(&connect(&authority), TIMEOUT).await;
    assert_eq!(decided.unwrap(), Decision::Commit);
    assert_eq!(coordinator.requests().len(), 1);
}

#[tokio::test]
async fn a_renewed_certificate_is_used_although_the_connection_is_open() {
    let authority = Authority::new("authority");
    let decide = || Answer::Decide(Decision::Commit);
    let (coordinator, _) = ScriptedCoordinator::start(std::iter::repeat_with(decide).take(10_000)).await;
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let node = coordinator.serve(Some(node)).await;
    let (folder, renewed) = (
        authority.folder("client/billing"),
        authority.folder("client/billing"),
    );
    let credentials = Credentials::open(&folder).unwrap();
    let client = Client::connect_with(credentials, "test".parse().unwrap(), [node]).unwrap();
    assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit);
    for file in ["tls.crt", "tls.key"] {
        std::fs::copy(renewed.join(file), folder.join(file)).unwrap();
    }
    wait_until("a call with the renewed certificate", async || {
        assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit);
        coordinator.serials.lock().unwrap().len() >= 2
    })
    .await;
}

#[tokio::test]
async fn nodes_are_recognised_by_the_names_of_another_authority() {
    let authority = Authority::new("shop");
    let open = |name: &str| {
        let folder = authority.folder_for(&format!("spiffe://corp/{name}"), Validity::Always);
        let names = [
            ("spiffe://corp/unanimo-1", "node/1"),
            ("spiffe://corp/billing", "client/billing"),
        ];
        Credentials::open_with_names(folder, "test".parse().unwrap(), names).unwrap()
    };
    let (coordinator, _) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let node = coordinator.serve(Some(open("unanimo-1"))).await;
    let client = Client::connect_with(open("billing"), "test".parse().unwrap(), [node]).unwrap();
    let (_, decided) = submit(&client, TIMEOUT).await;
    assert_eq!(decided.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn several_nodes_may_be_behind_one_address() {
    let refuse = || Answer::Fail(tls_required("TLS only"));
    let decide = Answer::Decide(Decision::Commit);
    let answers = [refuse(), refuse(), decide, refuse(), refuse(), refuse()];
    let (coordinator, address) = ScriptedCoordinator::start(answers).await;
    let client = client(&[&address]);
    let (_, decided) = submit(&client, TIMEOUT).await;
    assert_eq!(decided.unwrap(), Decision::Commit);
    let (_, refused) = submit(&client, TIMEOUT).await;
    assert!(refused.unwrap_err().is_definite());
    assert_eq!(coordinator.requests().len(), 6);
}

#[tokio::test]
async fn a_client_behind_a_load_balancer_leaves_a_node_without_a_leader_and_its_calls_in_flight_complete() {
    let barrier = Arc::new(Barrier::new(2));
    let held = std::iter::once(Answer::CommitAfter(Arc::clone(&barrier)));
    let refusals = std::iter::repeat_with(no_leader).take(MANY);
    let (_cut_off, first) = ScriptedCoordinator::start(held.chain(refusals)).await;
    let (leader, later) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let (client, _) = balanced_client(&first, Some(&later), TIMEOUT).await;
    let fail_over = async {
        barrier.wait().await;
        assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit);
        barrier.wait().await;
    };
    let in_flight = async { assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit) };
    tokio::join!(in_flight, fail_over);
    assert_eq!(leader.requests().len(), 1);
}

#[tokio::test]
async fn a_client_behind_a_load_balancer_leaves_a_node_of_another_cluster() {
    let refuse = || Answer::Fail(refusal(ErrorReason::WrongCluster, "wrong cluster name"));
    let (_foreign, first) = ScriptedCoordinator::start(std::iter::repeat_with(refuse).take(MANY)).await;
    let (_leader, later) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let (client, _) = balanced_client(&first, Some(&later), TIMEOUT).await;
    let (reason, _) = why_refused(submit(&client, TIMEOUT).await);
    assert_eq!(reason, ErrorReason::WrongCluster);
    submit_until_decided(&client).await;
}

/// Submits again after `WRONG_CLUSTER`. That refusal is final, so only a later call can use a new connection.
async fn submit_until_decided(client: &Client) {
    wait_until("a decision", async || {
        let (_, submitted) = submit(client, TIMEOUT).await;
        if let Err(error) = &submitted {
            assert!(error.to_string().contains("wrong cluster name"), "{error}");
        }
        submitted.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_client_with_several_addresses_replaces_a_misdirected_connection() {
    for error in [
        refusal(ErrorReason::WrongCluster, "wrong cluster name"),
        Status::unimplemented("another service"),
    ] {
        let refusals = std::iter::repeat_with(|| Answer::Fail(error.clone())).take(MANY);
        let (_foreign, first) = ScriptedCoordinator::start(refusals).await;
        let (_leader, later) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
        let stale = Proxy::first_then(&first, Some(&later)).await;
        submit_until_decided(&client(&[stale.address(), &first])).await;
    }
}

#[tokio::test]
async fn a_client_behind_a_load_balancer_leaves_a_node_whose_calls_time_out() {
    let (_silent, first) = ScriptedCoordinator::start([]).await;
    // On a busy machine an answer may arrive after the timeout of its attempt.
    let commits = std::iter::repeat_with(|| Answer::Decide(Decision::Commit)).take(MANY);
    let (_leader, later) = ScriptedCoordinator::start(commits).await;
    let (client, _) = balanced_client(&first, Some(&later), SHORT_TIMEOUT).await;
    assert_eq!(submit(&client, TIMEOUT).await.1.unwrap(), Decision::Commit);
}

#[tokio::test]
async fn a_client_behind_a_load_balancer_leaves_a_node_whose_calls_are_cancelled() {
    let (_silent, first) = ScriptedCoordinator::start([]).await;
    let commits = std::iter::repeat_with(|| Answer::Decide(Decision::Commit)).take(MANY);
    let (_leader, later) = ScriptedCoordinator::start(commits).await;
    let (client, _) = balanced_client(&first, Some(&later), TIMEOUT).await;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match tokio::time::timeout(SHORT_TIMEOUT, submit(&client, TIMEOUT)).await {
            Ok((_, submitted)) => return assert_eq!(submitted.unwrap(), Decision::Commit),
            Err(_) => assert!(Instant::now() < deadline, "no failover"),
        }
    }
}

#[tokio::test]
async fn a_load_balancer_without_a_ready_node_gets_one_connection_a_second_and_refusals_stay_definite() {
    let (node, first) = ScriptedCoordinator::start(std::iter::repeat_with(no_leader).take(MANY)).await;
    let (client, balancer) = balanced_client(&first, None, TIMEOUT).await;
    let begun = Instant::now();
    let refuse_later = async {
        balancer.wait_for_connections(3).await;
        assert!(begun.elapsed() >= Duration::from_secs(2));
        let refuse = Answer::Fail(refusal(ErrorReason::UnknownParticipant, "who is a?"));
        node.answers.lock().unwrap().push_front(refuse);
    };
    let (submitted, ()) = tokio::join!(submit(&client, TIMEOUT), refuse_later);
    assert_eq!(why_refused(submitted).0, ErrorReason::UnknownParticipant);
}

#[tokio::test]
async fn plaintext_is_refused_only_if_no_node_accepts_it() {
    let refuse = || Answer::Fail(tls_required("TLS only"));
    let (strict, first) = ScriptedCoordinator::start([refuse(), refuse()]).await;
    let (other, second) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit), refuse()]).await;
    let client = client(&[&first, &second]);
    let (_, decided) = submit(&client, TIMEOUT).await;
    assert_eq!(decided.unwrap(), Decision::Commit);
    let (_, refused) = submit(&client, TIMEOUT).await;
    let refused = refused.unwrap_err();
    let SubmitError::Refused { reason, message } = &refused else {
        panic!("{refused}");
    };
    assert_eq!((*reason, message.as_str()), (ErrorReason::Malformed, "TLS only"));
    assert_eq!((strict.requests().len(), other.requests().len()), (2, 2));
}

#[tokio::test]
async fn no_attempt_is_sent_to_a_cluster_that_would_take_it_for_the_only_one() {
    let (coordinator, address) = ScriptedCoordinator::start([Answer::Decide(Decision::Commit)]).await;
    let client = Client::connect("test".parse().unwrap(), [address]).unwrap();
    let transaction = client.transaction("k").call("wallet", "debit", 1);
    let error = transaction.timeout(TIMEOUT).run().await.unwrap_err();
    assert!(
        error.is_definite() && error.to_string().contains("upgrade finish"),
        "{error}"
    );
    assert_eq!(coordinator.requests(), []);
}
