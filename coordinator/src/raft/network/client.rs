//! openraft's network traits: its calls to other nodes, as gRPC calls.

use std::future::Future;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt as _, once};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use super::append_stream::{self, Replies};
use super::outbound::Network;
use super::peer::{RaftPeer, RpcError, malformed, not_sent};
use crate::raft::adapter::convert::{election, required_vote};
use crate::raft::adapter::type_config::{TypeConfig, Vote};
use crate::raft::snapshot::store::{Snapshot, SnapshotFile};
use crate::raft::snapshot::stream::pieces;
use crate::raft::types::NodeId;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftPeer {
        RaftPeer::new(self.clone(), target, node.addr.clone())
    }
}

impl RaftPeer {
    async fn request_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A pre-vote names a future term, so it cannot match this node's current vote.
        if !pre_vote {
            self.network.check_vote(&request.vote).map_err(not_sent)?;
        }
        let mut client = self.client()?;
        let message = election::vote_request_to_wire(&request, self.network.cluster.as_str(), self.target);
        let timeout = option.soft_ttl();
        let mut message = self.request(message);
        message.set_timeout(timeout);
        let call = async {
            if pre_vote {
                client.pre_vote(message).await
            } else {
                client.vote(message).await
            }
        };
        let reply = self.call(RPCTypes::Vote, timeout, call).await;
        let (voters, voter) = (&self.network.voters, NodeId(self.target));
        match &reply {
            Ok(_) => voters.answered(voter, self.address()),
            Err(error) => voters.failed(voter, self.address(), error),
        };
        election::vote_reply_from_wire(reply?.into_inner()).map_err(|error| malformed(&error))
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let single: BoxStream<'static, _> = once(async move { rpc }).boxed();
        let mut replies = RaftNetworkV2::stream_append(self, single, option).await?;
        match replies.next().await {
            Some(reply) => reply,
            None => Err(RPCError::Network(NetworkError::from_string(
                "the stream ended without a reply",
            ))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<Replies<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(append_stream::replicate(self, input))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, option, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, option, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.network.check_vote(&vote).map_err(not_sent)?;
        let mut client = self.client()?;
        let pin = snapshot
            .meta
            .last_log_id
            .map(|last| self.network.transfers().begin(last.index));
        let pieces = pieces(
            self.network.cluster.clone(),
            self.target,
            vote,
            snapshot,
            self.network.background,
        );
        let pieces = self.request(pieces);
        let sending = self.call(
            RPCTypes::InstallSnapshot,
            option.soft_ttl(),
            client.install_snapshot(pieces),
        );
        // Dropping the call cancels it, and the receiver discards the incomplete snapshot.
        let reply = tokio::select! {
            reply = sending => reply?,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let vote = required_vote(reply.into_inner().vote).map_err(|error| malformed(&error))?;
        if let Some(pin) = pin {
            pin.keep_for_catch_up();
        }
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let mut client = self.client()?;
        let message = election::transfer_to_wire(&request, self.network.cluster.as_str(), self.target);
        let call = client.transfer_leader(self.request(message));
        let reply = self
            .call(RPCTypes::TransferLeader, option.soft_ttl(), call)
            .await?;
        election::transfer_reply_from_wire(reply.into_inner()).map_err(|error| malformed(&error))
    }
}
