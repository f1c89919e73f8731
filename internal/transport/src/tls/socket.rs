//! Sockets with and without TLS, as one type.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;
use unanimo_core::access::{Principal, RoleKind};

use super::admission::Admission;
use crate::Peer;
use crate::certificate::HolderNames;

/// A TCP connection, in plain text or with TLS.
#[derive(Debug)]
pub enum Socket {
    /// Plain text.
    Plain(TcpStream),
    /// TLS, with a peer that has presented its certificate.
    Tls(Box<TlsSocket>),
}

/// A connection with TLS. Reads and writes fail once the peer's certificate expires, is revoked or becomes
/// untrusted.
#[derive(Debug)]
pub struct TlsSocket {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) admission: Arc<Admission>,
    pub(super) principal: Arc<Principal>,
    /// The serial number of the peer's certificate.
    pub(super) serial: Arc<str>,
    pub(super) holder: Arc<HolderNames>,
    pub(super) sent_ahead: BytesSentAhead,
}

/// Number of bytes of the HTTP/2 preface that the connector has already sent. The HTTP/2 library writes them
/// again, and the socket discards that copy.
#[derive(Debug)]
pub(super) struct BytesSentAhead(pub(super) usize);

impl BytesSentAhead {
    /// How many bytes of a write are discarded, because they were already sent. None if the write has to be
    /// sent.
    fn skip(&mut self, written: usize) -> Option<usize> {
        let skipped = written.min(self.0);
        self.0 -= skipped;
        (skipped > 0).then_some(skipped)
    }
}

impl TlsSocket {
    /// The role that the peer's certificate names.
    pub(crate) fn role(&self) -> RoleKind {
        self.principal.role().kind()
    }
}

impl Connected for Socket {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        match self {
            Self::Plain(stream) => Peer::plain(stream.connect_info()),
            Self::Tls(socket) => {
                let tcp = socket.stream.get_ref().0.connect_info();
                Peer::certified(tcp, Arc::clone(&socket.principal), Arc::clone(&socket.serial))
                    .with_holder(Some(Arc::clone(&socket.holder)))
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(socket) => {
                socket.admission.check(context)?;
                Pin::new(&mut socket.stream).poll_read(context, buffer)
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(socket) => {
                socket.admission.check(context)?;
                match socket.sent_ahead.skip(bytes.len()) {
                    Some(skipped) => Poll::Ready(Ok(skipped)),
                    None => Pin::new(&mut socket.stream).poll_write(context, bytes),
                }
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(socket) => {
                socket.admission.check(context)?;
                Pin::new(&mut socket.stream).poll_flush(context)
            }
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(socket) => {
                socket.admission.check(context)?;
                Pin::new(&mut socket.stream).poll_shutdown(context)
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Tls(socket) => {
                socket.admission.check(context)?;
                match socket
                    .sent_ahead
                    .skip(slices.iter().map(|slice| slice.len()).sum())
                {
                    Some(skipped) => Poll::Ready(Ok(skipped)),
                    None => Pin::new(&mut socket.stream).poll_write_vectored(context, slices),
                }
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(socket) => socket.stream.is_write_vectored(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_and_merged_writes_skip_exactly_the_sent_bytes() {
        for (writes, skipped) in [
            ([24, 9, 9], [Some(24), None, None]),
            ([33, 9, 9], [Some(24), None, None]),
            ([10, 14, 9], [Some(10), Some(14), None]),
            ([10, 0, 23], [Some(10), None, Some(14)]),
        ] {
            let mut sent = BytesSentAhead(24);
            assert_eq!(writes.map(|bytes| sent.skip(bytes)), skipped);
        }
    }
}
