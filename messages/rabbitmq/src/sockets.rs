//! Sockets for the AMQP client, built on tokio and rustls, because the client's own TLS needs dozens of
//! crates, and supports obsolete ciphers.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use async_rs::traits::Reactor;
use async_rs::util::RuntimeParts;
use async_rs::{Runtime, Tokio};
use futures::Stream;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use unanimo_messages::broker::Transport;

/// A plain or encrypted connection.
type Socket = Compat<Box<dyn Transport>>;

/// The AMQP client's runtime: tokio for tasks and timers, [`Sockets`] for connections.
pub(crate) fn runtime() -> Runtime<RuntimeParts<Tokio, Sockets>> {
    let tokio = Tokio::current();
    Runtime::new(RuntimeParts::new(tokio.clone(), Sockets(tokio)))
}

#[derive(Clone, Debug)]
pub(crate) struct Sockets(Tokio);

impl Reactor for Sockets {
    type TcpStream = Socket;
    type Sleep = <Tokio as Reactor>::Sleep;

    /// Not called: the client registers no foreign sockets.
    fn register<H: Read + Write + Send + 'static>(
        &self,
        _: H,
    ) -> io::Result<impl futures::AsyncRead + futures::AsyncWrite + Send + Unpin + 'static> {
        Err::<Socket, _>(io::ErrorKind::Unsupported.into())
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        self.0.sleep(duration)
    }

    fn interval(&self, duration: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(duration)
    }

    // No `async fn`, because its future would borrow `self`.
    #[allow(clippy::manual_async_fn)]
    fn tcp_connect_addr(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<Self::TcpStream>> + Send + 'static {
        async move {
            let transport: Box<dyn Transport> = Box::new(TcpStream::connect(address).await?);
            Ok(transport.compat())
        }
    }
}

/// The first bytes from the server, with its `connection.start`. That has the server's version, which the
/// client does not pass on.
#[derive(Clone, Default)]
pub(crate) struct Greeting(Arc<Mutex<Vec<u8>>>);

impl Greeting {
    /// The size limit of a frame before the connection is tuned.
    const LENGTH: usize = 8192;

    /// Zero if the server does not tell it.
    pub(crate) fn major_version(&self) -> u32 {
        // The field's name with its length, and the type of a long string. Four bytes with the string's
        // length follow.
        const FIELD: &[u8] = b"\x07versionS";
        let bytes = self.bytes();
        let at = bytes.windows(FIELD.len()).position(|window| window == FIELD);
        let version = at
            .and_then(|at| bytes.get(at + FIELD.len() + 4..))
            .unwrap_or_default();
        let digits = version.iter().take_while(|byte| byte.is_ascii_digit());
        let digits: String = digits.copied().map(char::from).collect();
        digits.parse().unwrap_or_default()
    }

    fn record(&self, read: &[u8]) {
        let mut bytes = self.bytes();
        let room = Self::LENGTH - bytes.len();
        bytes.extend(read.iter().take(room));
    }

    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock()
    }
}

/// A socket whose reads fail once `abort` is cancelled. The error ends the client's thread, which closes the
/// socket.
pub(crate) fn abortable(
    transport: Box<dyn Transport>,
    abort: CancellationToken,
    greeting: Greeting,
) -> Socket {
    let aborted = Box::pin(abort.cancelled_owned());
    let transport: Box<dyn Transport> = Box::new(AbortableTransport {
        transport,
        aborted,
        greeting,
    });
    transport.compat()
}

struct AbortableTransport {
    transport: Box<dyn Transport>,
    aborted: Pin<Box<WaitForCancellationFutureOwned>>,
    greeting: Greeting,
}

impl AsyncRead for AbortableTransport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.aborted.as_mut().poll(context).is_ready() {
            let reason = "closing the RabbitMQ connection timed out";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.transport).poll_read(context, buffer))?;
        self.greeting.record(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AbortableTransport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A TLS shutdown blocks while the send buffer is full.
        if self.aborted.as_mut().poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}
