//! The accept loop of every server, with a connection limit and a backoff after resource errors.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{Backlog, listen};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::connection_slots::ConnectionSlots;
use super::log_limiter::LogLimiter;
use super::{Connection, PlainText, descriptor_limit};

/// Backoff after a failed accept, for example when file descriptors have run out. The connection stays in the
/// queue, so an immediate retry would spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts the connections of one server.
///
/// Beyond the limit the server closes new connections; clients see "unavailable" and retry at another node.
/// Open connections are not affected. Each remote address has a quota, and a server with certificates
/// reserves some connections for nodes.
#[derive(Debug)]
pub struct Acceptor {
    listener: TcpListener,
    slots: Arc<ConnectionSlots>,
    pub(super) plain_text: PlainText,
    error_log: LogLimiter,
}

impl Acceptor {
    /// Limits connections to three quarters of the process's file descriptors. The rest is for files and
    /// outgoing connections.
    pub fn new(listener: TcpListener) -> Self {
        Self::with_limit(listener, descriptor_limit() / 4 * 3)
    }

    /// As [`new`](Self::new), with this connection limit.
    pub fn with_limit(listener: TcpListener, connections: usize) -> Self {
        // The default backlog is 128 connections. When it overflows, for example because all clients
        // reconnect, further connections are delayed by a second. If `listen` fails, the default remains.
        let _ = listen(&listener, Backlog::MAXCONN);
        Self {
            listener,
            slots: ConnectionSlots::new(connections),
            plain_text: PlainText::Allowed,
            error_log: LogLimiter::default(),
        }
    }

    /// Sets whether the server accepts calls in plain text. If not, it closes plain-text connections after a
    /// few seconds: long enough to send the client the reason for the refusal, but too short for such
    /// connections to exhaust the limit.
    #[must_use]
    pub fn with_plain_text(self, plain_text: PlainText) -> Self {
        Self { plain_text, ..self }
    }

    /// Reserves connection slots for nodes. Requires certificates, by which peers prove that they are nodes.
    pub(super) fn with_slots_for_nodes(self) -> Self {
        let slots = ConnectionSlots::with_reserved_slots(self.slots.limit());
        Self { slots, ..self }
    }

    /// Waits for the next admitted connection, and retries after accept errors.
    pub async fn accept(&mut self) -> Connection {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => {
                    if let Some(connection) = self.admit(stream, peer) {
                        return connection;
                    }
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    if let Some(times) = self.error_log.record() {
                        tracing::error!(
                            %error, times,
                            "cannot accept connections; open connections are not affected. If file descriptors have run out, \
                             raise their limit (ulimit -n, LimitNOFILE= of systemd)"
                        );
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn admit(&self, stream: TcpStream, peer: SocketAddr) -> Option<Connection> {
        let slot = self.slots.admit(peer)?;
        // Fails only if the connection is closed, which the first read reports.
        let _ = stream.set_nodelay(true);
        Some(Connection::new(stream, slot))
    }
}

/// Whether the error concerns only the connection that was being accepted.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}
