//! The environment of a participant in a test: its disk, clock and coordinator, and a peer that calls it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use tonic::{Extensions, Request, Status};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{
    Generation, Operation, ParticipantId, Position, RequestHash, Timestamp, TransactionId, Vote,
};
use unanimo_harness::wait_until;
use unanimo_journal::SimulatedDisk;
use unanimo_participant::{DiskExecutor, Endpoint, Participant, ParticipantOptions, Parts, StartError};
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::v1::participant_server::ParticipantServer;
use unanimo_proto::{
    ErrorReason, ParticipantAnswer, ParticipantReply, PrepareMessage, PrepareVote, settled_by_operator, v1,
};
use unanimo_table::MemoryTable;
use unanimo_transport::exchange::{Participants, StreamClient};
use unanimo_transport::{Clock, TcpConnector};

use super::{FakeCoordinator, Recorder};

pub(crate) const CLUSTER: &str = "test";
pub(crate) const NAME: &str = "stock";

/// The n-th transaction.
pub(crate) fn transaction(n: u128) -> TransactionId {
    // Distributed like real ids, with timestamps in the past.
    TransactionId::new(
        Timestamp::from_unix_ms(1_700_000_000_000 + n as u64),
        n.wrapping_mul(0x9e37_79b9_7f4a_7c15),
    )
}

/// Hash of the request in these tests.
pub(crate) fn commit_hash() -> RequestHash {
    RequestHash::from_bytes([7; 32])
}

/// Why a call was refused.
pub(crate) fn reason(status: &Status) -> Option<ErrorReason> {
    unanimo_proto::reason_of(status)
}

/// Advances a paused clock in steps of 2 ms until the condition holds, by a minute at most. The harness's
/// waiting would take longer steps, and any number of them.
pub(crate) async fn advance_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting for: {what}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A clock that changes only when the test advances it.
#[derive(Clone)]
pub(crate) struct ManualClock {
    unix_ms: Arc<AtomicU64>,
    /// If set, the next read of the clock panics.
    panics: Arc<AtomicBool>,
}

impl ManualClock {
    fn new() -> Self {
        Self {
            unix_ms: Arc::new(AtomicU64::new(1_900_000_000_000)),
            panics: Arc::default(),
        }
    }

    pub(crate) fn advance(&self, time: Duration) {
        self.unix_ms.fetch_add(time.as_millis() as u64, Ordering::SeqCst);
    }

    pub(crate) fn panic_once(&self) {
        self.panics.store(true, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        let panics = self.panics.swap(false, Ordering::SeqCst);
        assert!(!panics, "simulated panic of the clock");
        Timestamp::from_unix_ms(self.unix_ms.load(Ordering::SeqCst))
    }
}

/// The environment of a participant, which survives its restarts.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) disk: SimulatedDisk,
    pub(crate) table: MemoryTable,
    pub(crate) recorder: Recorder,
    pub(crate) clock: ManualClock,
    pub(crate) coordinator: FakeCoordinator,
}

impl World {
    pub(crate) fn new() -> Self {
        Self::with(FakeCoordinator::start())
    }

    pub(crate) fn with(coordinator: FakeCoordinator) -> Self {
        if let Ok(name) = std::env::var("UNANIMO_MUTANT") {
            unanimo_core::mutants::plant(unanimo_core::mutants::Mutant::named(&name).unwrap());
        }
        Self {
            disk: SimulatedDisk::new(),
            table: MemoryTable::new(),
            recorder: Recorder::new(),
            clock: ManualClock::new(),
            coordinator,
        }
    }

    pub(crate) fn options(&self) -> ParticipantOptions {
        let (cluster, name) = (CLUSTER.parse().unwrap(), NAME.parse().unwrap());
        let coordinators = [self.coordinator.address.clone()];
        let mut options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", coordinators, "/nowhere");
        options.segment_bytes = 64 * 1024;
        options.redo_bytes = 1024;
        // Tests of inquiries change this.
        options.inquiry_after = Duration::from_secs(3600);
        // Tests of forgetting change this.
        options.forget_pause = Duration::from_secs(3600);
        options.shutdown_patience = Duration::from_millis(200);
        // No test waits for this timeout, and a busy machine may need longer than the default.
        options.acknowledge_within = Duration::from_secs(60);
        options
    }

    pub(crate) fn parts(&self) -> Parts {
        Parts {
            disk: Arc::new(self.disk.clone()),
            table: Arc::new(self.table.clone()),
            connector: TcpConnector::shared(),
            clock: Arc::new(self.clock.clone()),
            seed: 1,
            random: 0,
            writing: DiskExecutor::Tasks,
        }
    }

    /// A participant that has recovered and registered.
    pub(crate) async fn start(&self) -> (Participant, Peer) {
        self.start_with(self.options()).await
    }

    pub(crate) async fn start_with(&self, options: ParticipantOptions) -> (Participant, Peer) {
        let participant = self.try_start(options).await.unwrap();
        wait_until("registered", async || participant.statistics().registered).await;
        let peer = Peer::new(&participant);
        (participant, peer)
    }

    pub(crate) async fn try_start(&self, options: ParticipantOptions) -> Result<Participant, StartError> {
        Participant::start_with(options, self.parts(), self.recorder.clone()).await
    }

    /// Cuts the power. All holds are lost, and records that were not durable may be lost.
    pub(crate) fn crash(&self, seed: u64) {
        match seed {
            0 => self.disk.crash_losing_everything(),
            seed => self.disk.crash(seed),
        }
        self.table.crash(seed);
        self.recorder.restart();
    }
}

/// A participant as a coordinator sees it, without a network.
#[derive(Clone)]
pub(crate) struct Peer {
    client: ParticipantClient<ParticipantServer<Endpoint>>,
}

impl Peer {
    pub(crate) fn new(participant: &Participant) -> Self {
        Self {
            client: ParticipantClient::new(participant.service()),
        }
    }

    /// The same participant, called over one stream.
    pub(crate) fn stream(&self) -> StreamClient<Participants> {
        self.stream_with_identity(None)
    }

    /// The stream of a leader whose cluster has this identity.
    pub(crate) fn stream_with_identity(
        &self,
        identity: Option<ClusterIdentity>,
    ) -> StreamClient<Participants> {
        let (client, header) = (self.client.clone(), IdentityHeader::of(Caller::Cluster));
        header.set(identity);
        StreamClient::new(move |calls| {
            let (mut client, mut calls) = (client.clone(), Request::new(calls));
            header.add_to(calls.metadata_mut());
            async move { Ok(client.exchange(calls).await?.into_inner().boxed()) }.boxed()
        })
    }

    pub(crate) fn message(transaction: TransactionId, operation: Option<&str>) -> PrepareMessage {
        let name: ParticipantId = NAME.parse().unwrap();
        PrepareMessage {
            transaction,
            participant: name.clone(),
            members: [name, "other".parse().unwrap()].into(),
            request_hash: commit_hash(),
            operation: operation.map(|text| Operation::new(text.to_owned())),
            receipt: None,
            remaining: Duration::from_secs(60),
            epoch: 1,
            watermark: None,
        }
    }

    pub(crate) async fn prepare(
        &self,
        transaction: TransactionId,
        operation: &str,
    ) -> Result<PrepareVote, Status> {
        self.prepare_message(&Self::message(transaction, Some(operation)))
            .await
    }

    /// Prepares without an operation, as a new leader does.
    pub(crate) async fn prepare_again(&self, transaction: TransactionId) -> Result<PrepareVote, Status> {
        self.prepare_message(&Self::message(transaction, None)).await
    }

    pub(crate) async fn prepare_message(&self, message: &PrepareMessage) -> Result<PrepareVote, Status> {
        self.prepare_wire(message.to_wire(&CLUSTER.parse().unwrap()))
            .await
    }

    pub(crate) async fn prepare_wire(&self, wire: v1::PrepareRequest) -> Result<PrepareVote, Status> {
        let transaction = wire.transaction.parse();
        let reply = self.client.clone().prepare(wire).await?.into_inner();
        let answer = ParticipantAnswer::of_vote(reply, transaction.unwrap()).unwrap();
        assert_eq!(
            (answer.cluster.as_str(), answer.participant.as_str()),
            (CLUSTER, NAME)
        );
        match answer.reply {
            ParticipantReply::Voted(vote) => Ok(vote),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a Prepare, expects a refusal, and returns it.
    pub(crate) async fn refused_prepare(&self, wire: v1::PrepareRequest) -> Status {
        self.client.clone().prepare(wire).await.unwrap_err()
    }

    /// Prepares, expects a Yes, and returns the position of its record.
    pub(crate) async fn yes(&self, transaction: TransactionId) -> Witness {
        let vote = self.prepare(transaction, "yes").await.unwrap();
        assert_eq!(vote.vote, Vote::Yes);
        vote.witness.unwrap()
    }

    /// Prepares, expects a No, and returns its reason.
    pub(crate) async fn no(&self, transaction: TransactionId, operation: &str) -> String {
        match self.prepare(transaction, operation).await.unwrap().vote {
            Vote::No { reason } => reason.to_string(),
            other => panic!("voted {other}"),
        }
    }

    pub(crate) async fn commit(&self, transaction: TransactionId) -> Result<(), Status> {
        self.commit_wire(Self::commit_request(transaction)).await
    }

    pub(crate) fn commit_request(transaction: TransactionId) -> v1::CommitRequest {
        v1::CommitRequest {
            cluster: CLUSTER.to_owned(),
            transaction: transaction.to_string(),
            participant: NAME.to_owned(),
            request_hash: commit_hash().as_bytes().to_vec().into(),
            epoch: 1,
            watermark: String::new(),
        }
    }

    /// Delivers a Commit that is marked as already applied by hand by an operator.
    pub(crate) async fn commit_settled(&self, transaction: TransactionId) -> Result<(), Status> {
        let message = Self::commit_request(transaction);
        let request = Request::from_parts(settled_by_operator(), Extensions::default(), message);
        self.client.clone().commit(request).await.map(drop)
    }

    /// Commits as a leader of the cluster with this identity.
    pub(crate) async fn commit_with_identity(
        &self,
        identity: ClusterIdentity,
        transaction: TransactionId,
    ) -> Result<(), Status> {
        let header = IdentityHeader::of(Caller::Cluster);
        header.set(Some(identity));
        let mut request = Request::new(Self::commit_request(transaction));
        header.add_to(request.metadata_mut());
        self.client.clone().commit(request).await.map(drop)
    }

    pub(crate) async fn commit_wire(&self, wire: v1::CommitRequest) -> Result<(), Status> {
        self.commit_for_witness(wire).await?;
        Ok(())
    }

    /// Commits, and returns the witness: the generation and journal position.
    pub(crate) async fn commit_for_witness(&self, wire: v1::CommitRequest) -> Result<Witness, Status> {
        let transaction = wire.transaction.clone();
        let reply = self.client.clone().commit(wire).await?.into_inner();
        assert_eq!(
            (
                reply.cluster.as_str(),
                reply.participant.as_str(),
                reply.transaction
            ),
            (CLUSTER, NAME, transaction)
        );
        let reached = reply.reached.unwrap();
        Ok(Witness {
            generation: Generation(reached.generation),
            position: Position(reached.position),
        })
    }

    /// Queries a branch, as an operator does.
    pub(crate) async fn branch(&self, transaction: TransactionId) -> v1::BranchStatus {
        let request = Self::branch_request(transaction);
        let reply = self.client.clone().get_branch(request).await.unwrap();
        reply.into_inner().branch.unwrap()
    }

    pub(crate) fn branch_request(transaction: TransactionId) -> v1::GetBranchRequest {
        v1::GetBranchRequest {
            cluster: CLUSTER.to_owned(),
            transaction: transaction.to_string(),
            participant: NAME.to_owned(),
        }
    }

    pub(crate) async fn abort(&self, transaction: TransactionId) -> Result<(), Status> {
        self.abort_wire(Self::abort_request(transaction)).await
    }

    pub(crate) fn abort_request(transaction: TransactionId) -> v1::AbortRequest {
        v1::AbortRequest {
            cluster: CLUSTER.to_owned(),
            transaction: transaction.to_string(),
            participant: NAME.to_owned(),
            epoch: 1,
            watermark: String::new(),
        }
    }

    pub(crate) async fn abort_wire(&self, wire: v1::AbortRequest) -> Result<(), Status> {
        let transaction = wire.transaction.clone();
        let reply = self.client.clone().abort(wire).await?.into_inner();
        assert_eq!(
            (
                reply.cluster.as_str(),
                reply.participant.as_str(),
                reply.transaction
            ),
            (CLUSTER, NAME, transaction)
        );
        Ok(())
    }
}
