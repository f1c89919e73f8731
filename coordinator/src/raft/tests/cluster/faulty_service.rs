//! A node's Raft service with injected faults.

use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt as _};
use tokio::sync::{Mutex, watch};
use tonic::{Request, Response, Status, Streaming};
use unanimo_proto::internal::{self as wire, raft_server::Raft};

use crate::raft::RaftService;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferReply {
    Accepted,
    LogBehind,
    VoteChanged,
}

#[derive(Clone, Default)]
pub(super) struct ServiceFaults {
    /// If set, the node sends this reply to leadership transfers and never leads.
    pub(super) transfer_reply: Option<TransferReply>,
    /// Locked to stall incoming snapshots.
    pub(super) snapshot_gate: Arc<Mutex<()>>,
    /// The number of snapshots that have reached the gate.
    pub(super) snapshots: watch::Sender<usize>,
    /// While set, replies that acknowledge a later index wait, as they do for a disk that hangs.
    pub(super) stores_up_to: watch::Sender<Option<u64>>,
}

pub(super) struct FaultyService(pub(super) RaftService, pub(super) ServiceFaults);

#[tonic::async_trait]
impl Raft for FaultyService {
    type AppendStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let limit = self.1.stores_up_to.clone();
        let replies = self.0.append(request).await?.into_inner().then(move |reply| {
            let mut limit = limit.subscribe();
            async move {
                if let Ok(wire::AppendReply {
                    result: Some(wire::append_reply::Result::Matched(matched)),
                }) = &reply
                {
                    let index = matched.id.map(|id| id.index);
                    drop(limit.wait_for(|limit| limit.is_none() || index <= *limit).await);
                }
                reply
            }
        });
        Ok(Response::new(replies.boxed()))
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
        self.1.snapshots.send_modify(|count| *count += 1);
        drop(self.1.snapshot_gate.lock().await);
        self.0.install_snapshot(request).await
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeadershipRequest>,
    ) -> Result<Response<wire::TransferLeadershipReply>, Status> {
        use wire::transfer_leadership_reply::{Accepted, LogBehind, Result, VoteChanged};
        let Some(reply) = self.1.transfer_reply else {
            return self.0.transfer_leader(request).await;
        };
        let result = match reply {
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
