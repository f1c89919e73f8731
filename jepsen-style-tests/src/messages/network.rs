//! A proxy in front of an in-memory broker. A kill would lose the messages, so a run cuts connections
//! instead.

#[allow(clippy::unwrap_used, dead_code)]
#[path = "../../../messages/tests/brokers/network.rs"]
mod tcp;

pub(super) use tcp::TcpProxy as BrokerProxy;

use super::servers::Server;

impl BrokerProxy {
    /// Starts a proxy in front of this server. None if a run can kill the server.
    pub(super) async fn to(server: &Server) -> Option<Self> {
        match server {
            Server::Sqs(server) => Some(Self::start(server.address()).await),
            _ => None,
        }
    }
}
