//! Proxies in front of in-memory brokers. A kill would lose the messages, so a run cuts connections instead.

#[allow(clippy::unwrap_used, dead_code)]
#[path = "../../../messages/kafka/tests/kafka/network.rs"]
mod kafka;
#[allow(clippy::unwrap_used, dead_code)]
#[path = "../../../messages/tests/brokers/network.rs"]
mod tcp;

use super::servers::Server;

/// A proxy for the connections of all processes.
pub(super) enum BrokerProxy {
    /// Kafka advertises the addresses of its brokers, which this proxy rewrites.
    Kafka(kafka::KafkaProxy),
    Tcp(tcp::TcpProxy),
}

impl BrokerProxy {
    /// Starts a proxy in front of this server. None if a run can kill the server.
    pub(super) async fn to(server: &Server) -> Option<Self> {
        match server {
            Server::Kafka(server) => Some(Self::Kafka(kafka::KafkaProxy::start(server, None).await)),
            Server::Sqs(server) => Some(Self::Tcp(tcp::TcpProxy::start(server.address()).await)),
            Server::Postgres(_) | Server::RabbitMq(_) | Server::Nats(_) | Server::Redis(_) => None,
        }
    }

    /// The proxy's address.
    pub(super) fn address(&self) -> &str {
        match self {
            Self::Kafka(network) => &network.address,
            Self::Tcp(network) => &network.address,
        }
    }

    /// Closes all connections. The proxy still accepts new connections.
    pub(super) fn cut(&self) {
        match self {
            Self::Kafka(network) => network.cut(),
            Self::Tcp(network) => network.cut(),
        }
    }
}
