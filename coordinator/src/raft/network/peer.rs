//! The connection to one node: timeouts, fallback to another address, and replacement of dead connections.
//!
//! A lost TCP segment can leave an HTTP/2 connection dead while the channel keeps sending calls into it. So
//! every wait has a timeout, channels have keep-alive, and a connection is replaced after a few timeouts in a
//! row. A connection that has worked, and then stays silent for the reply timeout, is replaced at once.
//! A connection that reaches the wrong node is also replaced.

use std::future::Future;
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, Timeout, Unreachable};
use openraft::network::RPCTypes;
use tonic::transport::Channel;
use tonic::{Code, Status};
use unanimo_core::with_causes;
use unanimo_proto::internal::raft_client::RaftClient;
use unanimo_transport::{ConnectionAge, MAX_MESSAGE_BYTES, is_misdirected};

use super::connection_pool::{Connection, ConnectionState};
use super::outbound::Network;
use crate::raft::adapter::convert::MalformedRaftMessage;
use crate::raft::adapter::type_config::TypeConfig;
use crate::raft::types::NodeId;

pub(super) type RpcError = RPCError<TypeConfig>;

const TIMEOUTS_PER_CONNECTION: u32 = 3;

/// A client of one node. openraft uses one each for entries, heartbeats, votes and snapshots, so that they do
/// not delay each other.
pub(in crate::raft) struct RaftPeer {
    pub(in crate::raft) network: Network,
    pub(in crate::raft) target: u64,
    /// The target's address in the membership when this client was created.
    listed: String,
    /// The address that was called last. Kept for log messages, because the connection may have been dropped.
    address: String,
    connection: Option<Connection>,
}

impl Drop for RaftPeer {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.network.connections.put(self.target, connection);
        }
    }
}

impl RaftPeer {
    pub(in crate::raft) fn new(network: Network, target: u64, listed: String) -> Self {
        Self {
            network,
            target,
            listed,
            address: String::new(),
            connection: None,
        }
    }

    pub(in crate::raft) fn client(&mut self) -> Result<RaftClient<Channel>, RpcError> {
        let timeout = self.network.reply_timeout;
        if self
            .connection
            .as_ref()
            .is_some_and(|connection| connection.is_dead(timeout))
        {
            self.note_failure(true);
        }
        if let Some(connection) = &self.connection {
            return Ok(connection.client.clone());
        }
        self.address = self.network.addresses.next(self.target, &self.listed);
        let idle = self.network.connections.take(self.target, &self.address, timeout);
        let connection = match idle {
            Some(connection) => connection,
            None => self.connect(self.address.clone())?,
        };
        Ok(self.connection.insert(connection).client.clone())
    }

    fn connect(&self, address: String) -> Result<Connection, RpcError> {
        let channel = self.network.connector.channel(&address);
        let channel = channel.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Ok(Connection {
            address,
            client,
            timeouts: 0,
            state: ConnectionState::Connecting,
            age: ConnectionAge::start(),
        })
    }

    pub(in crate::raft) fn address(&self) -> &str {
        &self.address
    }

    /// Wraps a message in a request. Its metadata carry the cluster's identity, and the target's listing if
    /// the membership lists the target at an address other than the one being called.
    pub(in crate::raft) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.network.add_identity(request.metadata_mut());
        let listing = self.network.addresses.listing(self.target);
        if let Some(listing) = listing.filter(|listing| listing.address != self.address()) {
            listing.add_to(request.metadata_mut());
        }
        request
    }

    pub(in crate::raft) async fn call<T>(
        &mut self,
        action: RPCTypes,
        timeout: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, RpcError> {
        if let Some(connection) = &mut self.connection {
            connection.note_call();
        }
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(reply)) => {
                self.note_reply();
                Ok(reply)
            }
            Ok(Err(status)) => Err(self.note_error(&status)),
            Err(_) => Err(self.note_timeout(action, timeout)),
        }
    }

    pub(super) fn note_reply(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.note_reply();
        }
    }

    pub(super) fn note_error(&mut self, status: &Status) -> RpcError {
        let is_old = |connection: &Connection| connection.age.allows_reconnect();
        self.note_failure(is_misdirected(status) && self.connection.as_ref().is_some_and(is_old));
        rpc_error(status)
    }

    pub(super) fn note_timeout(&mut self, action: RPCTypes, timeout: Duration) -> RpcError {
        let is_dead = self.connection.as_mut().is_some_and(|connection| {
            connection.timeouts += 1;
            connection.timeouts >= TIMEOUTS_PER_CONNECTION
        });
        self.note_failure(is_dead);
        RPCError::Timeout(Timeout {
            action,
            id: self.network.node.0,
            target: self.target,
            timeout,
        })
    }

    /// Drops the connection if it is dead, or if the node has another address to try.
    fn note_failure(&mut self, is_dead: bool) {
        self.network.addresses.note_failure(self.target, self.address());
        if is_dead || self.network.addresses.next(self.target, &self.listed) != self.address() {
            self.connection = None;
        }
    }

    /// Records that the follower has answered a replication request.
    pub(super) fn note_reachable(&self) {
        let node = NodeId(self.target);
        self.network.followers.answered(node, self.address());
    }

    /// Records that replication to the follower has failed.
    pub(super) fn note_unreachable(&self, error: &RpcError) {
        let node = NodeId(self.target);
        self.network.followers.failed(node, self.address(), error);
    }
}

/// openraft backs off after `Unreachable`, and retries immediately after `Network`. So `Network` is only for
/// an established connection that broke.
fn rpc_error(status: &Status) -> RpcError {
    let reason = with_causes(status.message().to_owned(), status);
    if status.code() == Code::Cancelled {
        return RPCError::Network(NetworkError::from_string(reason));
    }
    not_sent(reason)
}

/// The error for a request that was not sent, or whose call failed. openraft backs off, then decides anew
/// what to send.
pub(super) fn not_sent(reason: String) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

pub(in crate::raft) fn malformed(error: &MalformedRaftMessage) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}
