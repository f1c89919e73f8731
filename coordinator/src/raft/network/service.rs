//! The gRPC service for Raft's messages from other nodes.
//!
//! Refuses messages for another cluster or node, everything before this node is
//! [admitted](super::rejoin_guard), and everything if this node is a [stale copy](super::stale_copy) of a
//! member.
//!
//! Two clusters may have the same name and node ids if they were restored from one backup. Their identities
//! distinguish them.

use std::pin::Pin;
use std::sync::Arc;

use futures::stream::{BoxStream, Stream, StreamExt as _};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use unanimo_core::ClusterId;
use unanimo_core::mutants::{self, Mutant};
use unanimo_proto::identity::check_identity;
use unanimo_proto::{ErrorReason, MalformedMessage, check_cluster, internal as wire, refusal};

use super::leader_watch::LeaderContact;
use super::rejoin_guard::RejoinGuard;
use super::snapshot_intake::SnapshotIntake;
use super::stale_copy::Listing;
use crate::raft::adapter::convert::{append, election, required_vote, snapshot_meta_from_wire, vote_to_wire};
use crate::raft::adapter::type_config::{SnapshotMeta, TypeConfig, Vote};
use crate::raft::snapshot::store::Snapshot;
use crate::raft::state_machine::Raft as RaftHandle;
use crate::raft::state_machine::StateMachine;
use crate::raft::status::LagMeter;
use crate::raft::types::{NodeId, ReplicaOptions};
use wire::raft_server::Raft;
use wire::snapshot_piece::{Header, Piece};

type RaftState = openraft::RaftState<TypeConfig>;

/// Serves Raft's messages. Its gRPC server needs the message limits of [`unanimo_transport`].
#[derive(Clone)]
pub(crate) struct RaftService {
    cluster: ClusterId,
    node: NodeId,
    /// The address at which other nodes reach this one.
    address: String,
    raft: RaftHandle,
    /// The source of the cluster's identity.
    machine: StateMachine,
    snapshots: SnapshotIntake,
    rejoin_guard: Arc<RejoinGuard>,
    leader_contact: Arc<LeaderContact>,
    lag: Arc<LagMeter>,
    /// Ends the request streams at shutdown. Otherwise the open stream of an idle leader would keep the
    /// server running.
    stopping: CancellationToken,
}

/// Why a stream of requests was ended early.
type StreamRefusal = Arc<Mutex<Option<Status>>>;

impl RaftService {
    pub(in crate::raft) fn new(
        options: &ReplicaOptions,
        (raft, machine): (RaftHandle, StateMachine),
        snapshots: SnapshotIntake,
        rejoin_guard: Arc<RejoinGuard>,
        leader_contact: Arc<LeaderContact>,
        lag: Arc<LagMeter>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            cluster: options.cluster.clone(),
            node: options.node,
            address: options.address.clone(),
            raft,
            machine,
            snapshots,
            rejoin_guard,
            leader_contact,
            lag,
            stopping,
        }
    }

    fn check_target(&self, cluster: &str, target: u64) -> Result<(), Status> {
        check_cluster(&self.cluster, cluster)?;
        if !self.rejoin_guard.is_admitted() {
            let message = format!("{} is still checking whether it is a new node; retry", self.node);
            return Err(refusal(ErrorReason::Recovering, message));
        }
        if target == self.node.0 {
            return Ok(());
        }
        let message = format!("the message is for {}, but this is {}", NodeId(target), self.node);
        Err(refusal(ErrorReason::WrongTarget, message))
    }

    /// Refuses a node of another cluster, and every call if this node is a stale copy.
    async fn check_caller(&self, metadata: &MetadataMap) -> Result<(), Status> {
        // A new node cannot check the identity until it has applied its cluster's settings.
        if let Some(settings) = self.machine.settings() {
            check_identity(Some(settings), metadata)?;
        }
        let Some(sent) = Listing::from_metadata(metadata)? else {
            return Ok(());
        };
        // Reads the membership from openraft's state, because the metrics briefly lack it after startup.
        let node = self.node.0;
        let own = move |state: &RaftState| Listing::of(node, state.membership_state.effective());
        let own = self.raft.with_raft_state(own).await.map_err(stopped_status)?;
        own.map_or(Ok(()), |own| own.check(&self.address, &sent))
    }

    async fn vote_request(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<VoteRequest<TypeConfig>, Status> {
        self.check_caller(request.metadata()).await?;
        let request = request.into_inner();
        self.check_target(&request.cluster, request.target)?;
        let held = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        Ok(election::vote_request_from_wire(
            request,
            held.map_err(stopped_status)?,
        )?)
    }

    fn append_request(
        &self,
        request: wire::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        self.check_target(&request.cluster, request.target)?;
        self.leader_contact.note_message();
        let request = append::from_wire(request)?;
        // Refuses a commit index from a later term than the sender's vote. It could make this node apply
        // uncommitted entries: see `outbound`.
        if let Some(committed) = request.leader_commit
            && **committed.committed_leader_id() > request.vote.leader_id.term
        {
            let message = format!(
                "leader's vote {} has a lower term than its commit index {committed}",
                request.vote
            );
            return Err(refusal(ErrorReason::Malformed, message));
        }
        if let Some(committed) = request.leader_commit {
            self.lag.note_commit_index(committed.index);
        }
        Ok(request)
    }

    /// Yields the requests of a stream until one is refused, and stores its error in `refusal`.
    fn requests(
        &self,
        stream: Streaming<wire::AppendRequest>,
        refusal: StreamRefusal,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
        let (service, contact) = (self.clone(), Arc::clone(&self.leader_contact));
        stream
            .inspect(move |request| {
                if request.is_err() {
                    contact.note_broken_stream();
                }
            })
            .take_until(self.stopping.clone().cancelled_owned())
            .map(move |request| request.and_then(|request| service.append_request(request)))
            .scan(refusal, |refusal, request| {
                let request = request.map_err(|status| {
                    *refusal.lock() = Some(status);
                });
                std::future::ready(request.ok())
            })
    }

    async fn receive_header(
        &self,
        pieces: &mut Streaming<wire::SnapshotPiece>,
    ) -> Result<(Vote, SnapshotMeta), Status> {
        let header = match pieces.message().await?.and_then(|piece| piece.piece) {
            Some(Piece::Header(header)) => header,
            Some(Piece::Data(_)) | None => return Err(MalformedMessage::Missing { field: "header" }.into()),
        };
        let Header {
            cluster,
            target,
            vote,
            meta,
        } = header;
        self.check_target(&cluster, target)?;
        let vote = required_vote(vote)?;
        let meta = snapshot_meta_from_wire(meta.ok_or(MalformedMessage::Missing { field: "meta" })?)?;
        if meta
            .last_log_id
            .is_none_or(|last| **last.committed_leader_id() > vote.leader_id.term)
        {
            let message = format!(
                "a leader with the vote {vote} cannot have a snapshot that ends at {:?}",
                meta.last_log_id
            );
            return Err(refusal(ErrorReason::Malformed, message));
        }
        Ok((vote, meta))
    }
}

fn stopped_status(error: impl std::fmt::Display) -> Status {
    refusal(
        ErrorReason::ShuttingDown,
        format!("this node has stopped: {error}"),
    )
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.check_caller(request.metadata()).await?;
        let refusal = StreamRefusal::default();
        let requests = self.requests(request.into_inner(), Arc::clone(&refusal));
        let answers: Pin<Box<dyn Stream<Item = _> + Send>> = Box::pin(self.raft.stream_append(requests));
        let guard = Arc::clone(&self.rejoin_guard);
        let replies = answers.then(move |answer| {
            let guard = Arc::clone(&guard);
            async move {
                guard.ensure_marked().await?;
                answer.map(append::answer_to_wire).map_err(stopped_status)
            }
        });
        // The error of a refused request follows the replies to the earlier ones.
        let stopping = self.stopping.clone();
        let last = futures::stream::once(async move {
            let refused = refusal.lock().take();
            refused
                .or_else(|| stopping.is_cancelled().then(|| stopped_status("shutdown")))
                .map(Err)
        });
        Ok(Response::new(
            replies.chain(last.filter_map(std::future::ready)).boxed(),
        ))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let request = self.vote_request(request).await?;
        let asked = request.vote;
        let mut response = self.raft.vote(request).await.map_err(stopped_status)?;
        if mutants::is_on(Mutant::M10) {
            (response.vote, response.vote_granted) = (asked, true);
        }
        self.rejoin_guard.ensure_marked().await?;
        Ok(Response::new(election::vote_reply_to_wire(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        let request = self.vote_request(request).await?;
        let mut response = self.raft.pre_vote(request).await.map_err(stopped_status)?;
        if mutants::is_on(Mutant::M10) {
            response.vote_granted = true;
        }
        Ok(Response::new(election::vote_reply_to_wire(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPiece>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        self.check_caller(request.metadata()).await?;
        let _reserved = self.snapshots.reserve()?;
        let mut pieces = request.into_inner();
        let (vote, meta) = self.receive_header(&mut pieces).await?;
        let snapshot = self.snapshots.receive(&mut pieces, &meta).await?;
        tracing::info!(%meta, "received a snapshot");
        let snapshot = Snapshot { meta, snapshot };
        let response = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped_status)?;
        self.rejoin_guard.ensure_marked().await?;
        let vote = Some(vote_to_wire(&response.vote));
        Ok(Response::new(wire::SnapshotReply { vote }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeadershipRequest>,
    ) -> Result<Response<wire::TransferLeadershipReply>, Status> {
        self.check_caller(request.metadata()).await?;
        let request = request.into_inner();
        self.check_target(&request.cluster, request.target)?;
        let request = election::transfer_from_wire(request)?;
        let response = self
            .raft
            .handle_transfer_leader(request)
            .await
            .map_err(stopped_status)?;
        Ok(Response::new(election::transfer_reply_to_wire(response)))
    }
}
