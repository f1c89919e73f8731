//! The stream between `tokio-postgres` and its socket, above TLS.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::Buf as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::framing::Framing;
use super::{PreludeSender, QueuedPrelude};

/// The free space of the buffer before each read.
const READ_SIZE: usize = 8 * 1024;

/// Applies [`Framing`] to a stream. Each write has to consist of whole messages, and reaches the server with the next flush.
pub(crate) struct PreludeStream<S> {
    inner: S,
    preludes: mpsc::UnboundedReceiver<QueuedPrelude>,
    framing: Framing,
    /// The task whose write waits for the result of a prelude.
    blocked_writer: Option<Waker>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> PreludeStream<S> {
    pub(super) fn new(inner: S) -> (Self, PreludeSender) {
        let (sender, preludes) = mpsc::unbounded_channel();
        let stream = Self {
            inner,
            preludes,
            framing: Framing::default(),
            blocked_writer: None,
        };
        (stream, PreludeSender(sender))
    }

    pub(super) fn get_ref(&self) -> &S {
        &self.inner
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outbound = &mut self.framing.outbound;
        while !outbound.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(context, outbound))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => outbound.advance(written),
            }
        }
        Pin::new(&mut self.inner).poll_flush(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for PreludeStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, filled) = (self.get_mut(), buffer.filled().len());
        while buffer.remaining() > 0 {
            let bytes = this.framing.read(buffer.remaining())?;
            if let Some(writer) = this.blocked_writer.take_if(|_| !this.framing.is_blocked()) {
                writer.wake();
            }
            if !bytes.is_empty() {
                buffer.put_slice(&bytes);
                continue;
            }
            if buffer.filled().len() > filled {
                break;
            }
            // After a failed prelude the server may wait for a `Sync` that the driver has not written.
            if this.framing.is_blocked() {
                let _is_flushed = this.poll_drain(context)?;
            }
            this.framing.inbound.reserve(READ_SIZE);
            if ready!(pin!(this.inner.read_buf(&mut this.framing.inbound)).poll(context))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for PreludeStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        requests: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_drain(context))?;
        if this.framing.is_blocked() {
            this.blocked_writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(this.framing.write(this.preludes.try_recv().ok(), requests))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_drain(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(context))?;
        Pin::new(&mut this.inner).poll_shutdown(context)
    }
}
