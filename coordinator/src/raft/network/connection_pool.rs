//! Idle connections to other nodes, reused by later clients.
//!
//! openraft creates a client for each vote request and each leadership. If every client connected anew, an
//! election on a busy machine, where connecting takes longer than the timeout of a vote, could never succeed.
//! A pooled connection is established in the background, and the next client finds it ready.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;
use unanimo_proto::internal::raft_client::RaftClient;
use unanimo_transport::ConnectionAge;

/// Maximum number of idle connections per node. openraft has four clients for a node at a time: for entries,
/// heartbeats, votes and snapshots.
const IDLE_PER_NODE: usize = 4;

pub(super) struct Connection {
    pub(in crate::raft) address: String,
    pub(in crate::raft) client: RaftClient<Channel>,
    /// Consecutive timeouts.
    pub(in crate::raft) timeouts: u32,
    pub(super) state: ConnectionState,
    pub(super) age: ConnectionAge,
}

pub(super) enum ConnectionState {
    /// No reply so far. `is_dead` ignores this state, because connecting may take long on a busy machine, and
    /// a replacement would have to connect again.
    Connecting,
    Answering,
    /// The connection has worked before, but a later call has no reply yet.
    AwaitingReply {
        since: Instant,
    },
}

impl Connection {
    /// Records the start of a call. Must run before the call, because its caller may drop it.
    pub(super) fn note_call(&mut self) {
        if matches!(self.state, ConnectionState::Answering) {
            self.state = ConnectionState::AwaitingReply {
                since: Instant::now(),
            };
        }
    }

    pub(super) fn note_reply(&mut self) {
        self.timeouts = 0;
        self.state = ConnectionState::Answering;
    }

    /// Whether the connection has stopped answering, and should be replaced.
    pub(super) fn is_dead(&self, timeout: Duration) -> bool {
        matches!(self.state, ConnectionState::AwaitingReply { since } if since.elapsed() >= timeout)
    }
}

#[derive(Default)]
pub(super) struct ConnectionPool {
    /// By node id.
    idle: Mutex<BTreeMap<u64, Vec<Connection>>>,
}

impl ConnectionPool {
    /// The most recently used connection to this address. Closes dead connections, and connections to other
    /// addresses of the node.
    pub(in crate::raft) fn take(&self, node: u64, address: &str, timeout: Duration) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let connections = idle.get_mut(&node)?;
        connections.retain(|connection| connection.address == address && !connection.is_dead(timeout));
        connections.pop()
    }

    pub(in crate::raft) fn put(&self, node: u64, connection: Connection) {
        let mut idle = self.idle.lock();
        let connections = idle.entry(node).or_default();
        if connections.len() < IDLE_PER_NODE {
            connections.push(connection);
        }
    }
}
