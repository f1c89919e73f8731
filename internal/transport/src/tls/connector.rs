//! Outgoing connections with TLS, and the fallback to plain text while a cluster migrates to TLS.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::transport::{Channel, Endpoint};
use unanimo_core::ParticipantId;
use unanimo_core::access::Server;

use super::credentials::Credentials;
use super::handshake::{HandshakeError, connect};
use super::socket::Socket;
use super::tls_servers::TlsServers;
use crate::connector::connect_tcp;
use crate::{BadAddress, Connector, Keepalive, TcpConnector};

/// Handshake timeout, equal to the time in which keep-alive detects a dead connection. Without it a call to a
/// suspended server would hang, because the kernel still accepts connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often clients replace their connections. A connection closes, even in the middle of a call, when a
/// certificate from its handshake expires, and a client does not learn that the server has renewed its
/// certificate.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Whether plain text is allowed beside TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlainText {
    /// Never.
    #[default]
    Refused,
    /// Allowed, for use while a cluster migrates to TLS. An attacker on the path can suppress TLS as long as
    /// plain text is allowed.
    Allowed,
}

/// Connects over TCP with TLS. New connections use the latest certificates.
#[derive(Clone, Debug)]
pub struct TlsConnector {
    keepalive: Keepalive,
    credentials: Credentials,
    /// Decides which servers without TLS are called in plain text. None refuses all.
    fallback: Option<TcpConnector>,
    with_tls: Arc<TlsServers>,
    created: Instant,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl TlsConnector {
    /// A connector with these credentials. With [`PlainText::Allowed`] it falls back to plain text for
    /// servers that do not speak TLS.
    pub fn new(credentials: Credentials, plain_text: PlainText) -> Self {
        Self {
            keepalive: Keepalive::default(),
            credentials,
            fallback: (plain_text == PlainText::Allowed).then(|| TcpConnector::allow_plain_text(true)),
            with_tls: Arc::default(),
            created: Instant::now(),
        }
    }

    /// Limits the fallback to plain text, if there is one, to the addresses that this connector accepts.
    #[must_use]
    pub fn limit_fallback(self, limit: TcpConnector) -> Self {
        let fallback = self.fallback.and(Some(limit));
        Self { fallback, ..self }
    }

    fn channel_to(&self, endpoint: Endpoint, expected: Server) -> Channel {
        let (this, target) = (self.clone(), Arc::new((endpoint.clone(), expected)));
        let connect = move |_: Uri| {
            let (this, target) = (this.clone(), Arc::clone(&target));
            async move {
                let (endpoint, expected) = &*target;
                let connected = this.connect(endpoint, expected).await;
                connected.map(TokioIo::new).map_err(ConnectError)
            }
        };
        Channel::new(tower::service_fn(connect), endpoint)
    }

    async fn connect(&self, endpoint: &Endpoint, expected: &Server) -> Result<Socket, BoxError> {
        let address = endpoint
            .uri()
            .authority()
            .map_or("", |authority| authority.as_str());
        let stream = connect_tcp(endpoint).await?;
        let secured = timeout(HANDSHAKE_TIMEOUT, connect(stream, &self.credentials, expected)).await;
        match secured {
            Ok(Ok(socket)) => {
                self.with_tls.note(address, expected);
                Ok(socket)
            }
            Ok(Err(error))
                if error.is_plain_text()
                    && self.fallback.is_some_and(|plain| plain.check(address).is_ok())
                    && !self.with_tls.contains(address, expected) =>
            {
                tracing::warn!(
                    address,
                    "connected in plain text, because the server does not support TLS"
                );
                Ok(Socket::Plain(connect_tcp(endpoint).await?))
            }
            Ok(Err(error)) => Err(error.into()),
            Err(_) => {
                let late = format!("TLS handshake timed out after {HANDSHAKE_TIMEOUT:?}");
                Err(HandshakeError::Io(io::Error::new(io::ErrorKind::TimedOut, late)).into())
            }
        }
    }
}

impl Credentials {
    /// A channel for the application's own calls to a participant's service, in interactive transactions. The
    /// server's certificate must name that participant.
    ///
    /// The connection keeps using the certificates of its handshake. When one of them expires or its
    /// authority is removed, the connection closes, even in the middle of calls. So make another channel once
    /// a day, and whenever [`reloads`](Self::reloads) has risen; running calls continue on the old channel.
    ///
    /// On Linux the channel reconnects when the server's machine has acknowledged nothing for three seconds.
    /// Elsewhere TCP takes minutes to detect that, so make another channel after a call has timed out.
    ///
    /// # Errors
    ///
    /// The address is malformed.
    pub fn channel_to(&self, participant: &ParticipantId, address: &str) -> Result<Channel, BadAddress> {
        TlsConnector::new(self.clone(), PlainText::Refused).participant_channel(participant, address)
    }
}

impl Connector for TlsConnector {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        Ok(self.channel_to(self.keepalive.endpoint(address)?, Server::Node))
    }

    fn participant_channel(&self, participant: &ParticipantId, address: &str) -> Result<Channel, BadAddress> {
        let endpoint = self.keepalive.participant_endpoint(address)?;
        Ok(self.channel_to(endpoint, Server::Participant(participant.clone())))
    }

    fn credentials(&self) -> Option<&Credentials> {
        Some(&self.credentials)
    }

    fn renewals(&self) -> u64 {
        self.credentials.reloads() + self.created.elapsed().as_secs() / RENEWAL_INTERVAL.as_secs()
    }

    fn to_shared(&self) -> Option<Arc<dyn Connector>> {
        Some(Arc::new(self.clone()))
    }
}
