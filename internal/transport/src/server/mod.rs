//! The serving side: from an accepted socket to a request that is ready for its handler.
//!
//! A port is open to peers that have proven nothing yet, and that may be slow or broken. So each stage bounds
//! what a peer can occupy before the next one begins (R14):
//!
//! 1. The [`Acceptor`] in this file accepts a socket if [`connection_slots`] has room for its address.
//! 2. [`incoming`] runs the TLS handshake, and [`connection`] closes the socket if that or the HTTP/2 preface
//!    takes too long.
//! 3. Three tower layers see each request: [`deadline`] enforces the caller's deadline, [`peer`] identifies
//!    the caller, and [`arrival`] bounds the time and memory of a message that is still arriving.

pub(crate) mod arrival;
pub(crate) mod connection;
pub(crate) mod connection_slots;
pub(crate) mod deadline;
mod incoming;
pub(crate) mod peer;
#[cfg(feature = "reflection")]
pub(crate) mod reflection;
mod unfinished_message;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{Backlog, listen};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use unanimo_trace::LogLimiter;

use self::connection_slots::{ConnectionSlots, LOG_INTERVAL};
use crate::{Connection, PlainText};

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
    plain_text: PlainText,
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
            error_log: LogLimiter::once_per(LOG_INTERVAL),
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
    fn with_slots_for_nodes(self) -> Self {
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
                    if let Some(omitted) = self.error_log.admit() {
                        tracing::error!(
                            %error, times = omitted + 1,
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

/// Raises the process's limit of file descriptors to the hard limit (`ulimit -Hn`), and returns the new
/// limit. The usual soft limit of 1,024 is too low for a server with many connections.
///
/// # Errors
///
/// The system refuses; the limit is unchanged.
pub fn raise_descriptor_limit() -> io::Result<usize> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    Ok(usize::try_from(hard).unwrap_or(usize::MAX))
}

/// The process's limit of file descriptors.
pub fn descriptor_limit() -> usize {
    // Fails only for an unknown resource.
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| usize::try_from(soft).unwrap_or(usize::MAX))
}
