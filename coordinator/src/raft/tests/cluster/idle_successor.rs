//! A node that replies to leadership transfers and never starts an election.

use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use unanimo_proto::internal::{self as wire, raft_server::Raft};

use crate::raft::RaftService;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferReply {
    Accepted,
    LogBehind,
    VoteChanged,
}

pub(super) struct IdleSuccessor(pub(super) RaftService, pub(super) TransferReply);

#[tonic::async_trait]
impl Raft for IdleSuccessor {
    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.0.append(request).await
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        self.0.vote(request).await
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        self.0.pre_vote(request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPiece>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        self.0.install_snapshot(request).await
    }

    async fn transfer_leader(
        &self,
        _: Request<wire::TransferLeadershipRequest>,
    ) -> Result<Response<wire::TransferLeadershipReply>, Status> {
        use wire::transfer_leadership_reply::{Accepted, LogBehind, Result, VoteChanged};
        let result = match self.1 {
            TransferReply::Accepted => Result::Accepted(Accepted {}),
            TransferReply::LogBehind => Result::LogBehind(LogBehind::default()),
            TransferReply::VoteChanged => Result::VoteChanged(VoteChanged {
                expected: Some(wire::Vote::default()),
                actual: Some(wire::Vote::default()),
            }),
        };
        Ok(Response::new(wire::TransferLeadershipReply {
            result: Some(result),
        }))
    }
}
