//! The stream of accepted connections for a tonic server. A TLS connection is yielded after its handshake.

use std::io;
use std::net::SocketAddr;

use futures::Stream;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::server::Connected as _;
use unanimo_trace::LogLimiter;

use super::Acceptor;
use super::connection_slots::LOG_INTERVAL;
use crate::tls::{HandshakeError, accept};
use crate::{Connection, Credentials, PlainText, Socket};

impl Acceptor {
    /// The connections as a stream, for a tonic server, in plain text.
    pub fn incoming(self) -> impl Stream<Item = io::Result<Connection<Socket>>> + Send + 'static {
        self.incoming_with(None)
    }

    /// As [`incoming`](Self::incoming). With credentials, clients may use TLS or plain text;
    /// [`Peer`](crate::Peer) has the principal of a client with TLS.
    pub fn incoming_with(
        self,
        credentials: Option<Credentials>,
    ) -> impl Stream<Item = io::Result<Connection<Socket>>> + Send + 'static {
        let acceptor = match &credentials {
            None => self,
            Some(_) => self.with_slots_for_nodes(),
        };
        let start = IncomingConnections {
            acceptor,
            credentials,
            handshakes: JoinSet::new(),
            refusal_log: LogLimiter::once_per(LOG_INTERVAL),
        };
        futures::stream::unfold(start, |mut this| async move {
            let connection = this.next().await;
            Some((connection, this))
        })
    }
}

struct IncomingConnections {
    acceptor: Acceptor,
    credentials: Option<Credentials>,
    /// Handshakes run concurrently, so that a slow client does not delay the others. They count towards the
    /// acceptor's limit.
    handshakes: JoinSet<Result<Connection<Socket>, HandshakeFailure>>,
    refusal_log: LogLimiter,
}

struct HandshakeFailure {
    peer: Option<SocketAddr>,
    error: HandshakeError,
}

impl IncomingConnections {
    async fn next(&mut self) -> io::Result<Connection<Socket>> {
        loop {
            // Cancel safe: a connection that is not accepted yet stays in the queue.
            tokio::select! {
                connection = self.acceptor.accept() => match self.credentials.clone() {
                    None => return connection.upgrade(async |stream| Ok(Socket::Plain(stream))).await,
                    Some(credentials) => {
                        let plain_text = self.acceptor.plain_text;
                        self.handshakes.spawn(handshake(connection, credentials, plain_text));
                    }
                },
                Some(done) = self.handshakes.join_next() => match done {
                    Ok(Ok(connection)) => return Ok(connection),
                    Ok(Err(refused)) => self.note_refused(&refused),
                    Err(panic) => return Err(io::Error::other(panic)),
                }
            }
        }
    }

    fn note_refused(&self, HandshakeFailure { peer, error }: &HandshakeFailure) {
        if let Some(credentials) = &self.credentials {
            credentials.note_refused_peer();
        }
        // Port scans and TCP health checks send nothing.
        if matches!(error, HandshakeError::Closed | HandshakeError::Io(_)) {
            tracing::debug!(?peer, %error, "connection ended before its first call");
        } else if let Some(omitted) = self.refusal_log.admit() {
            tracing::warn!(?peer, %error, times = omitted + 1, "TLS handshake failed");
        }
    }
}

async fn handshake(
    connection: Connection<TcpStream>,
    credentials: Credentials,
    plain_text: PlainText,
) -> Result<Connection<Socket>, HandshakeFailure> {
    let peer = connection.connect_info().remote_addr;
    let upgraded = connection.upgrade(async |stream| accept(stream, &credentials).await);
    let upgraded = upgraded.await.map_err(|error| HandshakeFailure { peer, error })?;
    let role = match upgraded.io() {
        Socket::Plain(_) => None,
        Socket::Tls(socket) => Some(socket.role()),
    };
    match (role, plain_text) {
        (Some(role), _) => upgraded.assign_role(role).map_err(|error| HandshakeFailure {
            peer,
            error: HandshakeError::Io(error),
        }),
        (None, PlainText::Refused) => Ok(upgraded.short_lived()),
        (None, PlainText::Allowed) => Ok(upgraded),
    }
}
