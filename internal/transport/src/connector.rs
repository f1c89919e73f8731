//! The calling side: the interface for outgoing connections, its implementation in plain text, and the errors
//! for addresses that cannot be called.

use std::fmt;
use std::sync::Arc;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::net::TcpStream;
use tonic::ConnectError;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, ServiceExt as _, service_fn};
use unanimo_core::{Address, AddressError, ParticipantId};
use unanimo_dial::resolve_host;

use crate::{Credentials, Keepalive};

/// Creates channels to addresses. Injected, so that the same code runs on real sockets and in a simulated
/// network.
pub trait Connector: Send + Sync + 'static {
    /// A channel that connects at its first use and reconnects when the connection is lost. Must be called in
    /// a tokio runtime; the channel works only while that runtime lives.
    fn channel(&self, address: &str) -> Result<Channel, BadAddress>;

    /// A channel to a participant, without HTTP/2 pings: a participant may be any gRPC server, and some close
    /// connections that ping. The caller detects dead connections.
    ///
    /// A connection with TLS is refused unless the server proves that it is this participant.
    fn participant_channel(
        &self,
        _participant: &ParticipantId,
        address: &str,
    ) -> Result<Channel, BadAddress> {
        self.channel(address)
    }

    /// Checks, without connecting and outside of a runtime, that this connector may call an address.
    fn check(&self, _address: &str) -> Result<(), BadAddress> {
        Ok(())
    }

    /// The credentials with which this connector checks servers. None in plain text.
    fn credentials(&self) -> Option<&Credentials> {
        None
    }

    /// A counter that rises when certificates may have been renewed. When it rises, a caller should replace
    /// its channel with a new one. The old channel's connection closes after its last call.
    fn renewals(&self) -> u64 {
        0
    }

    /// This connector as a shared object, with which a client can create channels in each runtime that uses
    /// it. If this returns `None`, the client creates its channels in its constructor, and they close with
    /// the runtime in which the constructor ran.
    fn to_shared(&self) -> Option<Arc<dyn Connector>> {
        None
    }
}

/// Connects over TCP, in plain text. By default it refuses all addresses but loopback.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector {
    /// Keep-alive settings.
    pub keepalive: Keepalive,
    /// Whether it also connects to other machines, without encryption or authentication. Default `false`.
    pub allow_plain_text: bool,
}

impl TcpConnector {
    /// A connector that also calls other machines, if `is_allowed`. Anyone on the network can then read and
    /// forge calls, and all applications of a cluster share their idempotency keys.
    pub fn allow_plain_text(is_allowed: bool) -> Self {
        Self {
            allow_plain_text: is_allowed,
            ..Self::default()
        }
    }

    /// The default connector as a shared trait object.
    pub fn shared() -> Arc<dyn Connector> {
        Arc::new(Self::default())
    }
}

impl Connector for TcpConnector {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        self.check(address)?;
        self.keepalive.endpoint(address).map(plain_channel)
    }

    fn participant_channel(
        &self,
        _participant: &ParticipantId,
        address: &str,
    ) -> Result<Channel, BadAddress> {
        self.check(address)?;
        self.keepalive.participant_endpoint(address).map(plain_channel)
    }

    fn check(&self, address: &str) -> Result<(), BadAddress> {
        if self.allow_plain_text {
            return Ok(());
        }
        let parsed = Address::with_bare_ipv6(address).map_err(BadAddress::new)?;
        // A connection to an unspecified address reaches this machine.
        match parsed.is_loopback() || parsed.is_unspecified() {
            true => Ok(()),
            false => Err(BadAddress::unusable(address, PlainTextRefused)),
        }
    }

    fn to_shared(&self) -> Option<Arc<dyn Connector>> {
        Some(Arc::new(*self))
    }
}

fn plain_channel(endpoint: Endpoint) -> Channel {
    let target = endpoint.clone();
    let connect = move |_: Uri| {
        let target = target.clone();
        async move { connect_tcp(&target).await.map(TokioIo::new).map_err(ConnectError) }
    };
    Channel::new(service_fn(connect), endpoint)
}

/// Connects with the endpoint's TCP settings, as tonic does, but with [`resolve_host`].
pub(super) async fn connect_tcp(endpoint: &Endpoint) -> Result<TcpStream, BoxError> {
    let resolve = |host: Name| async move { resolve_host(host.as_str()).await.map(Vec::into_iter) };
    let mut tcp = HttpConnector::new_with_resolver(service_fn(resolve));
    tcp.enforce_http(false);
    tcp.set_nodelay(endpoint.get_tcp_nodelay());
    tcp.set_keepalive(endpoint.get_tcp_keepalive());
    tcp.set_keepalive_interval(endpoint.get_tcp_keepalive_interval());
    tcp.set_keepalive_retries(endpoint.get_tcp_keepalive_retries());
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(crate::settings::unacknowledged_timeout(endpoint));
    tcp.set_connect_timeout(endpoint.get_connect_timeout());
    Ok(tcp.oneshot(endpoint.uri().clone()).await?.into_inner())
}

/// An address that cannot be used to connect.
#[derive(Debug, Error)]
#[error("{reason}")]
pub struct BadAddress {
    /// The given address, shortened if it is malformed.
    pub address: String,
    /// The error, which includes the address.
    reason: String,
}

impl BadAddress {
    /// The address cannot be parsed.
    pub fn new(error: AddressError) -> Self {
        Self {
            address: error.address().to_owned(),
            reason: error.to_string(),
        }
    }

    /// The address is valid but cannot be used here, for this reason.
    pub fn unusable(address: &str, reason: impl fmt::Display) -> Self {
        Self {
            address: address.to_owned(),
            reason: format!("cannot connect to {address}: {reason}"),
        }
    }
}

/// The refusal of plain text between machines, with both remedies. Nodes, clients, participants and commands
/// share it.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "plain text beyond loopback is refused. Use certificates (docs/operations/deploy.md), or set allow_plain_text (for commands: \
     --allow-plain-text). In plain text any program on the network can use and change the cluster, and all applications share their \
     idempotency keys, so each must give its keys a prefix of its own"
)]
pub struct PlainTextRefused;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_channel_connects_to_the_cached_address() {
        use unanimo_proto::v1::{GetOutcomeRequest, coordinator_client::CoordinatorClient};

        let listener = tokio::net::TcpListener::bind("127.0.0.2:0").await.unwrap();
        unanimo_dial::cache_addresses("slow.localhost", vec![([127, 0, 0, 2], 0).into()]);
        let mut connector = TcpConnector::allow_plain_text(true);
        connector.keepalive.connect_timeout = std::time::Duration::from_secs(60);
        let channel = connector.channel(&format!(
            "slow.localhost:{}",
            listener.local_addr().unwrap().port()
        ));
        let mut client = CoordinatorClient::new(channel.unwrap());
        tokio::select! {
            biased;
            accepted = listener.accept() => drop(accepted.unwrap()),
            answer = client.get_outcome(GetOutcomeRequest::default()) => panic!("{answer:?}"),
        }
    }

    /// Loopback loses no packets, so a server that never reads stands in for a partition.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_without_pings_ends_when_its_data_is_not_delivered() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let patience = std::time::Duration::from_secs(60);
        let keepalive = Keepalive {
            connect_timeout: patience,
            ..Keepalive::default()
        };
        let endpoint = keepalive.participant_endpoint(&listener.local_addr().unwrap().to_string());
        let mut stream = connect_tcp(&endpoint.unwrap()).await.unwrap();
        let mut endless = tokio::io::repeat(0);
        let sent = tokio::time::timeout(patience, tokio::io::copy(&mut endless, &mut stream)).await;
        let error = sent.expect("the connection is still open").unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_refused_connection_is_described_by_its_last_cause() {
        use unanimo_proto::v1::{GetOutcomeRequest, coordinator_client::CoordinatorClient};

        // Bound and not listening: the port is reserved, and refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let channel = TcpConnector::default().channel(&address).unwrap();
        let mut client = CoordinatorClient::new(channel);
        let status = client
            .get_outcome(GetOutcomeRequest::default())
            .await
            .unwrap_err();
        let described = unanimo_proto::describe(&status);
        assert!(described.contains("Connection refused"), "{described}");
    }
}
