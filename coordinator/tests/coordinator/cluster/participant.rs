//! A participant with scripted replies, which records the messages that it receives.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};
use unanimo_core::{ParticipantId, TransactionId, Vote};
use unanimo_harness::eventually;
use unanimo_proto::v1::participant_server::{Participant, ParticipantServer};
use unanimo_proto::v1::{self, prepare_reply};
use unanimo_proto::{
    ErrorReason, ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply,
    is_settled_by_operator, refusal,
};
use unanimo_transport::exchange::{
    Answers, MAX_PENDING, Participants, Responder, answer_later, answer_participant,
};
use unanimo_transport::{Acceptor, Credentials, Peer};

use super::{TIMEOUT, TestCluster, free_port, listen, registration};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReceivedMessage {
    Prepare {
        transaction: String,
        operation: Option<String>,
    },
    Commit {
        transaction: String,
    },
    Abort {
        transaction: String,
    },
}

impl ReceivedMessage {
    /// A Prepare. Without an operation, it is a repeated vote request.
    pub(crate) fn prepare(transaction: TransactionId, operation: Option<&str>) -> Self {
        Self::Prepare {
            transaction: transaction.to_string(),
            operation: operation.map(str::to_owned),
        }
    }

    pub(crate) fn commit(transaction: TransactionId) -> Self {
        Self::Commit {
            transaction: transaction.to_string(),
        }
    }

    pub(crate) fn abort(transaction: TransactionId) -> Self {
        Self::Abort {
            transaction: transaction.to_string(),
        }
    }
}

/// The script of a participant.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Behaviour {
    /// If `None`, the participant withholds the reply until a test sets a vote.
    pub(crate) vote: Option<Vote>,
    /// The vote for a Prepare without the operation.
    pub(crate) vote_again: Option<Vote>,
    /// The promise state that its Yes votes report.
    pub(crate) promise: prepare_reply::Promise,
    /// If false, the participant rejects decisions as unavailable.
    pub(crate) acknowledges: bool,
    /// On streams that open from now on, reports each Commit as applied, and never acknowledges it.
    pub(crate) never_syncs: bool,
    /// Refuses decisions until an operator settles the branch.
    pub(crate) sets_aside: bool,
    /// The number of further decisions that it refuses as violations.
    pub(crate) violations: u32,
    /// The journal position that it reports when it acknowledges a Commit.
    pub(crate) acknowledges_at: Option<u64>,
    /// The generation in its votes.
    pub(crate) generation: u64,
    /// Replaces its name in votes and acknowledgements.
    pub(crate) reply_name: Option<String>,
    /// Refuses every Prepare for this reason.
    pub(crate) refuses: Option<ErrorReason>,
    pub(crate) refusal_text: String,
    /// Leaves the vote out of its replies.
    pub(crate) omits_vote: bool,
    /// If false, the participant rejects streams, so that the coordinator falls back to unary calls.
    pub(crate) has_streams: bool,
    /// The reply to `GetBranch`. `None` simulates a participant that does not implement the call.
    pub(crate) branch: Option<v1::BranchStatus>,
    /// Leaves the next `GetBranch` call without a reply.
    pub(crate) is_stalled: bool,
}

#[derive(Clone)]
pub(crate) struct TestParticipant {
    name: ParticipantId,
    address: String,
    behaviour: watch::Sender<Behaviour>,
    received: Arc<Mutex<Vec<ReceivedMessage>>>,
    /// The serial numbers of the callers' certificates.
    serials: Arc<Mutex<BTreeSet<String>>>,
    /// The latest receipt in a Prepare.
    pub(crate) receipt: Arc<Mutex<Option<v1::Receipt>>>,
}

impl TestParticipant {
    /// Starts a participant that votes Yes and acknowledges, and registers it.
    pub(crate) async fn start(cluster: &TestCluster, name: &str) -> Self {
        let this = Self::start_unregistered(name).await;
        this.register(cluster, 1, 1).await.unwrap();
        this
    }

    pub(crate) async fn start_unregistered(name: &str) -> Self {
        Self::start_at(name, "127.0.0.1:0").await
    }

    /// Registers a participant that is down.
    pub(crate) async fn down(cluster: &TestCluster, name: &str) -> Self {
        let this = Self {
            address: format!("127.0.0.1:{}", free_port()),
            ..Self::start_unregistered(name).await
        };
        this.register(cluster, 1, 1).await.unwrap();
        this
    }

    /// Starts an unregistered participant at this address.
    pub(crate) async fn start_at(name: &str, address: &str) -> Self {
        Self::serve(name, address, None).await
    }

    /// Starts an unregistered participant that also accepts TLS.
    pub(crate) async fn with_certificate(name: &str, credentials: Credentials) -> Self {
        Self::serve(name, "127.0.0.1:0", Some(credentials)).await
    }

    async fn serve(name: &str, address: &str, credentials: Option<Credentials>) -> Self {
        let listener = listen(address).await;
        let address = listener.local_addr().unwrap().to_string();
        let behaviour = Behaviour {
            vote: Some(Vote::Yes),
            vote_again: Some(Vote::Yes),
            promise: prepare_reply::Promise::Unspecified,
            acknowledges: true,
            never_syncs: false,
            sets_aside: false,
            violations: 0,
            acknowledges_at: None,
            generation: 1,
            reply_name: None,
            refuses: None,
            refusal_text: "scripted refusal".to_owned(),
            omits_vote: false,
            has_streams: true,
            branch: None,
            is_stalled: false,
        };
        let this = Self {
            name: super::participant(name),
            address,
            behaviour: watch::Sender::new(behaviour),
            received: Arc::default(),
            serials: Arc::default(),
            receipt: Arc::default(),
        };
        let server = Server::builder().add_service(ParticipantServer::new(this.clone()));
        let incoming = Acceptor::new(listener).incoming_with(credentials);
        tokio::spawn(server.serve_with_incoming(incoming));
        this
    }

    /// Registers, with retries until the reply is definite.
    pub(crate) async fn register(
        &self,
        cluster: &TestCluster,
        generation: u64,
        position: u64,
    ) -> Result<(), Status> {
        let request = v1::RegisterRequest {
            generation,
            position,
            ..registration(self.name.as_str(), &self.address)
        };
        register(cluster, request).await
    }

    /// Registers a later generation, with a process at each of these addresses.
    pub(crate) async fn register_processes(
        &self,
        cluster: &TestCluster,
        generation: u64,
        addresses: &[&str],
    ) {
        let request = v1::RegisterRequest {
            generation,
            position: 100,
            shared_addresses: addresses.iter().map(|&address| address.to_owned()).collect(),
            ..registration(self.name.as_str(), "")
        };
        register(cluster, request).await.unwrap();
    }

    pub(crate) fn name(&self) -> &ParticipantId {
        &self.name
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Behaviour)) {
        self.behaviour.send_modify(change);
    }

    pub(crate) fn behaviour(&self) -> Behaviour {
        self.behaviour.borrow().clone()
    }

    pub(crate) fn received(&self) -> Vec<ReceivedMessage> {
        self.received.lock().unwrap().clone()
    }

    /// Waits until a message has been received.
    pub(crate) async fn until_received(&self, message: &ReceivedMessage) {
        eventually(&format!("{} receives {message:?}", self.name), async || {
            self.received().contains(message).then_some(())
        })
        .await;
    }

    pub(crate) fn serials(&self) -> BTreeSet<String> {
        self.serials.lock().unwrap().clone()
    }

    fn record(&self, message: ReceivedMessage) {
        self.received.lock().unwrap().push(message);
    }

    /// The participant name to put in a reply: the requested one, unless `reply_name` is set.
    fn sender(&self, requested: String) -> String {
        self.behaviour.borrow().reply_name.clone().unwrap_or(requested)
    }

    /// Answers a call of a stream as a participant that [never syncs](Behaviour::never_syncs).
    async fn answer_without_sync(self, call: ParticipantCall, responder: Responder<Participants>) {
        match call.message {
            ParticipantMessage::Prepare(message) => {
                let reply = self.prepare(Request::new(message.to_wire(&call.cluster))).await;
                responder.send(reply.map(|reply| {
                    ParticipantAnswer::of_vote(reply.into_inner(), message.transaction).unwrap()
                }));
            }
            ParticipantMessage::Commit(message) => {
                self.record(ReceivedMessage::commit(message.transaction));
                if message.wants_notice {
                    responder.notify(ParticipantAnswer {
                        cluster: call.cluster,
                        participant: message.participant,
                        reply: ParticipantReply::Applied,
                    });
                }
                std::future::pending().await
            }
            ParticipantMessage::Abort(message) => panic!("unexpected {message:?}"),
        }
    }

    async fn acknowledge(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if is_settled_by_operator(metadata) {
            self.change(|now| now.sets_aside = false);
        }
        if self.behaviour.borrow().sets_aside {
            return Err(refusal(ErrorReason::BadState, "waits for an operator"));
        }
        if self.behaviour.borrow().violations > 0 {
            self.change(|now| now.violations -= 1);
            return Err(refusal(ErrorReason::Violation, "scripted violation"));
        }
        if self.behaviour.borrow().acknowledges {
            Ok(())
        } else {
            // Contains an escape sequence that clears a terminal.
            Err(Status::unavailable("not\n\u{1b}[2J now"))
        }
    }
}

async fn register(cluster: &TestCluster, request: v1::RegisterRequest) -> Result<(), Status> {
    let index = cluster.leader().await;
    let mut client = cluster.coordinator(index).await;
    eventually("a registration", async || {
        match client.register(request.clone()).await {
            Ok(_) => Some(Ok(())),
            Err(error) if unanimo_proto::definite(&error) => Some(Err(error)),
            Err(_) => None,
        }
    })
    .await
}

#[tonic::async_trait]
impl Participant for TestParticipant {
    type ExchangeStream = Answers<Participants>;

    async fn prepare(
        &self,
        request: Request<v1::PrepareRequest>,
    ) -> Result<Response<v1::PrepareReply>, Status> {
        let serial = Peer::of(request.extensions()).and_then(Peer::serial);
        self.serials.lock().unwrap().extend(serial.map(str::to_owned));
        let message = request.into_inner();
        if let Some(receipt) = &message.receipt {
            *self.receipt.lock().unwrap() = Some(receipt.clone());
        }
        let again = message.operation.is_none();
        // Reads the script before recording the message, because a test may change the script as soon as it
        // sees the message.
        let refuses = self.behaviour.borrow().refuses;
        self.record(ReceivedMessage::Prepare {
            transaction: message.transaction.clone(),
            operation: message
                .operation
                .map(|bytes| String::from_utf8(bytes.to_vec()).unwrap()),
        });
        if let Some(reason) = refuses {
            return Err(refusal(reason, self.behaviour().refusal_text));
        }
        let mut behaviour = self.behaviour.subscribe();
        let chosen = |now: &Behaviour| {
            if again {
                now.vote_again.clone()
            } else {
                now.vote.clone()
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, behaviour.wait_for(|now| chosen(now).is_some())).await;
        let vote = waited.unwrap().map(|now| chosen(&now)).unwrap();
        let vote = match vote.unwrap() {
            yes @ (Vote::Yes | Vote::YesWith(_)) => prepare_reply::Vote::Yes(prepare_reply::Yes {
                generation: self.behaviour.borrow().generation,
                position: 7,
                promise: self.behaviour.borrow().promise.into(),
                result: yes.result().map(unanimo_core::Output::to_shared),
            }),
            Vote::ReadOnly => prepare_reply::Vote::ReadOnly(prepare_reply::ReadOnly {}),
            Vote::No { reason } => prepare_reply::Vote::No((&reason).into()),
        };
        Ok(Response::new(v1::PrepareReply {
            cluster: message.cluster,
            transaction: message.transaction,
            participant: self.sender(message.participant),
            vote: (!self.behaviour.borrow().omits_vote).then_some(vote),
        }))
    }

    async fn commit(&self, request: Request<v1::CommitRequest>) -> Result<Response<v1::CommitReply>, Status> {
        let (metadata, _, message) = request.into_parts();
        self.record(ReceivedMessage::Commit {
            transaction: message.transaction.clone(),
        });
        self.acknowledge(&metadata).await?;
        let Behaviour {
            generation,
            acknowledges_at,
            ..
        } = *self.behaviour.borrow();
        Ok(Response::new(v1::CommitReply {
            cluster: message.cluster,
            transaction: message.transaction,
            participant: self.sender(message.participant),
            reached: acknowledges_at.map(|position| v1::commit_reply::Reached { generation, position }),
        }))
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Result<Response<v1::AbortReply>, Status> {
        let (metadata, _, message) = request.into_parts();
        self.record(ReceivedMessage::Abort {
            transaction: message.transaction.clone(),
        });
        self.acknowledge(&metadata).await?;
        Ok(Response::new(v1::AbortReply {
            cluster: message.cluster,
            transaction: message.transaction,
            participant: self.sender(message.participant),
        }))
    }

    async fn get_branch(
        &self,
        request: Request<v1::GetBranchRequest>,
    ) -> Result<Response<v1::GetBranchReply>, Status> {
        let v1::GetBranchRequest {
            cluster,
            transaction,
            participant,
        } = request.into_inner();
        if self.behaviour().is_stalled {
            self.change(|now| now.is_stalled = false);
            std::future::pending::<()>().await;
        }
        let branch = self.behaviour().branch;
        let branch = branch.ok_or_else(|| Status::unimplemented("the call is optional"))?;
        Ok(Response::new(v1::GetBranchReply {
            cluster,
            transaction,
            participant,
            branch: Some(branch),
        }))
    }

    async fn exchange(
        &self,
        request: Request<Streaming<v1::ParticipantCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        if !self.behaviour.borrow().has_streams {
            return Err(Status::unimplemented("no streams"));
        }
        if self.behaviour.borrow().never_syncs {
            let this = self.clone();
            let begin = move |call: Result<_, _>, responder| {
                drop(tokio::spawn(
                    this.clone().answer_without_sync(call.unwrap(), responder),
                ))
            };
            let answers = answer_later::<Participants, _>(
                request.into_inner(),
                std::future::pending(),
                MAX_PENDING,
                begin,
            );
            return Ok(Response::new(answers));
        }
        Ok(answer_participant(self, request, std::future::pending()))
    }

    async fn probe(&self, _: Request<v1::ProbeRequest>) -> Result<Response<v1::ProbeReply>, Status> {
        Err(Status::unimplemented("this server does not implement probe"))
    }
}
