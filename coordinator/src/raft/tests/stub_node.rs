//! A stub node that grants every request, and a client that calls it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, Stream, StreamExt as _};
use openraft::storage::RaftLogStorage as _;
use openraft::{BasicNode, RaftNetworkFactory as _};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};
use unanimo_journal::{DiskExecutor, RunningWriter, SimulatedDisk};
use unanimo_proto::{ErrorReason, internal as wire, refusal};
use unanimo_transport::{Connector, Keepalive, TcpConnector};

use super::cluster::node::DEADLINE;
use super::fixture::{cluster_id, identity, small_journal};
use crate::raft::adapter::type_config::Vote;
use crate::raft::log::store::LogStore;
use crate::raft::network::outbound::Network;
use crate::raft::network::peer::RaftPeer;
use crate::raft::{NodeId, ReplicaOptions};
use wire::raft_server::{Raft, RaftServer};

/// Grants every request and records its term.
#[derive(Clone, Default)]
pub(super) struct StubNode {
    pub(super) received: Arc<Mutex<Vec<(&'static str, u64)>>>,
    /// Refuses vote requests for this reason.
    pub(super) refuses: Option<ErrorReason>,
}

impl StubNode {
    fn record(&self, call: &'static str, vote: Option<wire::Vote>) -> Option<wire::Vote> {
        self.received.lock().push((call, vote.unwrap().term));
        vote
    }
}

#[tonic::async_trait]
impl Raft for StubNode {
    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let this = self.clone();
        let replies = request.into_inner().map(move |request| {
            let request = request?;
            this.record("append", request.vote);
            let id = request.entries.last().and_then(|last| last.id);
            let matched = wire::append_reply::Matched { id };
            let result = Some(wire::append_reply::Result::Matched(matched));
            Ok(wire::AppendReply { result })
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        if let Some(reason) = self.refuses {
            return Err(refusal(reason, "scripted refusal"));
        }
        let vote = self.record("vote", request.into_inner().vote);
        Ok(Response::new(wire::VoteReply {
            vote,
            granted: true,
            last_log: None,
        }))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        let vote = self.record("pre-vote", request.into_inner().vote);
        Ok(Response::new(wire::VoteReply {
            vote,
            granted: true,
            last_log: None,
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPiece>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let mut pieces = request.into_inner();
        let mut vote = None;
        while let Some(piece) = pieces.message().await? {
            if let Some(wire::snapshot_piece::Piece::Header(header)) = piece.piece {
                vote = self.record("snapshot", header.vote);
            }
        }
        Ok(Response::new(wire::SnapshotReply { vote }))
    }

    async fn transfer_leader(
        &self,
        _: Request<wire::TransferLeadershipRequest>,
    ) -> Result<Response<wire::TransferLeadershipReply>, Status> {
        Err(Status::unimplemented("not part of the stub"))
    }
}

impl StubNode {
    pub(super) fn serve(
        self,
        connections: impl Stream<Item = io::Result<TcpStream>> + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        let server = Keepalive::default().server().add_service(RaftServer::new(self));
        let serving = server.serve_with_incoming(connections);
        AbortOnDropHandle::new(tokio::spawn(async move { serving.await.unwrap() }))
    }
}

/// The calling side: node 1, which leads in term 1 and knows the address of node 2.
pub(super) struct Caller {
    pub(super) log: LogStore,
    network: Network,
    address: String,
    _writer: RunningWriter,
}

impl Caller {
    pub(super) async fn new(address: String) -> Self {
        Self::with(address, TcpConnector::shared(), DEADLINE).await
    }

    pub(super) async fn with(
        address: String,
        connector: Arc<dyn Connector>,
        reply_timeout: Duration,
    ) -> Self {
        let disk = Arc::new(SimulatedDisk::new());
        let (mut log, writer) = LogStore::open(disk, small_journal(), identity(), 512, None).unwrap();
        let writer = RunningWriter::start(writer, DiskExecutor::Tasks).unwrap();
        log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
        let options = ReplicaOptions {
            election_max_ms: reply_timeout.as_millis() as u64,
            ..ReplicaOptions::new(cluster_id(), NodeId(1), "127.0.0.1:1")
        };
        let network = Network::new(&options, connector, log.clone(), DiskExecutor::Tasks);
        Self {
            log,
            network,
            address,
            _writer: writer,
        }
    }

    /// A client for node 2.
    pub(super) async fn client(&mut self) -> RaftPeer {
        self.network.new_client(2, &BasicNode::new(&self.address)).await
    }
}

pub(super) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Node 1 with a client for a running stub.
pub(super) async fn caller_of(stub: StubNode) -> (Caller, RaftPeer, AbortOnDropHandle<()>) {
    let (listener, address) = listen().await;
    let server = stub.serve(TcpListenerStream::new(listener));
    let mut caller = Caller::new(address).await;
    let peer = caller.client().await;
    (caller, peer, server)
}
