//! An accepted connection, with deadlines for the handshake, the HTTP/2 preface and blocked writes. With
//! HTTP/1.1 the first bytes of the first request stand for the preface.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;
use unanimo_core::access::RoleKind;

use super::connection_slots::ConnectionSlot;

/// The HTTP/2 preface, which every client sends first.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const PREFACE_BYTES: usize = PREFACE.len();
/// Deadline for the TLS handshake and the preface. Clients begin as soon as they are connected.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a peer may read nothing while the server waits to write. HTTP/1.1 has no pings that would end such
/// a connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// An accepted connection. Reading fails if the HTTP/2 preface is late: keep-alive starts only after the
/// preface, so a silent connection would otherwise never be closed.
#[derive(Debug)]
pub struct Connection<IO = TcpStream> {
    io: IO,
    /// Set until the preface is complete.
    preface: Option<Preface>,
    /// Deadline of a short-lived connection, on which every call is refused.
    end: Option<Pin<Box<Sleep>>>,
    /// Set while writes are blocked.
    write_deadline: Option<Pin<Box<Sleep>>>,
    /// Counts towards the connection limits.
    slot: ConnectionSlot,
}

#[derive(Debug)]
struct Preface {
    missing: usize,
    deadline: Pin<Box<Sleep>>,
}

impl<IO> Connection<IO> {
    pub(super) fn new(io: IO, slot: ConnectionSlot) -> Self {
        let preface = Preface {
            missing: PREFACE_BYTES,
            deadline: Box::pin(sleep(PREFACE_TIMEOUT)),
        };
        Self {
            io,
            preface: Some(preface),
            end: None,
            write_deadline: None,
            slot,
        }
    }

    /// Closes the connection after [`PREFACE_TIMEOUT`].
    pub(super) fn short_lived(self) -> Self {
        let end = Some(Box::pin(sleep(PREFACE_TIMEOUT)));
        Self { end, ..self }
    }

    /// Counts the connection against the limit for the role in the peer's certificate. If that limit is
    /// reached, fails before the peer can send a call.
    pub(super) fn assign_role(mut self, role: RoleKind) -> io::Result<Self> {
        match role {
            RoleKind::Node => self.slot.assign_to_node(),
            RoleKind::Participant | RoleKind::Client | RoleKind::Operator => self.slot.keep()?,
        }
        Ok(self)
    }

    /// Fails after the deadline of a short-lived connection. Writes check the deadline too, because the
    /// HTTP/2 library blocks on a write and stops reading if the peer reads nothing.
    fn check_end(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(end) = &mut self.end
            && end.as_mut().poll(context).is_ready()
        {
            return Err(timeout_error("plain text is refused here"));
        }
        Ok(())
    }

    /// Passes on the result of a write, or fails once writes have been blocked for [`WRITE_TIMEOUT`].
    fn check_written<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.write_deadline = None;
            return written;
        }
        let deadline = self
            .write_deadline
            .get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        let overdue = deadline.as_mut().poll(context);
        overdue.map(|()| Err(timeout_error("the peer reads nothing")))
    }

    pub(super) fn io(&self) -> &IO {
        &self.io
    }

    /// Wraps the IO, for example in TLS, within the deadline of the preface.
    pub(super) async fn upgrade<T, E, F>(self, upgrade: impl FnOnce(IO) -> F) -> Result<Connection<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<io::Error>,
    {
        let Self {
            io,
            mut preface,
            end,
            write_deadline,
            slot,
        } = self;
        let upgraded = upgrade(io);
        let io = match &mut preface {
            None => upgraded.await?,
            Some(preface) => tokio::select! {
                biased;
                upgraded = upgraded => upgraded?,
                () = &mut preface.deadline => return Err(timeout_error("TLS handshake timed out").into()),
            },
        };
        Ok(Connection {
            io,
            preface,
            end,
            write_deadline,
            slot,
        })
    }
}

fn timeout_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

impl<IO: Connected> Connected for Connection<IO> {
    type ConnectInfo = IO::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.io.connect_info()
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Connection<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.check_end(context)?;
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.io).poll_read(context, buffer);
        let Some(preface) = &mut this.preface else {
            return read;
        };
        if read.is_pending() {
            // Received bytes are read before the deadline is checked, so a stalled server does not disconnect
            // a client whose preface arrived in time.
            let deadline = preface.deadline.as_mut();
            return deadline
                .poll(context)
                .map(|()| Err(timeout_error("timed out waiting for the HTTP/2 preface")));
        }
        let arrived = buffer.filled().len() - before;
        preface.missing = preface.missing.saturating_sub(arrived);
        if preface.missing == 0 {
            this.preface = None;
            // A short-lived connection does not count against its peer's limit.
            if this.end.is_none() {
                this.slot.keep()?;
            }
        }
        read
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Connection<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_end(context)?;
        let written = Pin::new(&mut self.io).poll_write(context, bytes);
        self.check_written(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_end(context)?;
        match Pin::new(&mut self.io).poll_flush(context) {
            Poll::Pending => self.check_written(context, Poll::Pending),
            // No sign of progress, because TCP flushes at once even while its writes are blocked.
            flushed @ Poll::Ready(_) => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_end(context)?;
        let written = Pin::new(&mut self.io).poll_shutdown(context);
        self.check_written(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_end(context)?;
        let written = Pin::new(&mut self.io).poll_write_vectored(context, buffers);
        self.check_written(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::server::connection_slots::ConnectionSlots;

    fn connected() -> (DuplexStream, Connection<DuplexStream>) {
        let (client, server) = duplex(1024);
        let slot = ConnectionSlots::new(1).admit("127.0.0.1:1".parse().unwrap());
        (client, Connection::new(server, slot.unwrap()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_whole_preface_fails_at_the_deadline() {
        for sent in [0, PREFACE_BYTES - 1] {
            let start = Instant::now();
            let (mut client, mut connection) = connected();
            // Sends byte by byte, which a timeout for each read would not detect.
            let trickle = async {
                for _ in 0..sent {
                    client.write_all(b"P").await.unwrap();
                    sleep(PREFACE_TIMEOUT / 30).await;
                }
                std::future::pending::<()>().await;
            };
            let mut received = Vec::new();
            let error = tokio::select! {
                read = connection.read_to_end(&mut received) => read.unwrap_err(),
                () = trickle => unreachable!(),
            };
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            assert_eq!(received.len(), sent);
            // tokio's timers have a resolution of a millisecond.
            let late = start.elapsed() - PREFACE_TIMEOUT;
            assert!(late <= Duration::from_millis(2), "{late:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_has_the_deadline_of_the_preface() {
        let start = Instant::now();
        let (_client, connection) = connected();
        let stuck = async |_| std::future::pending::<io::Result<DuplexStream>>().await;
        let error = connection.upgrade(stuck).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(start.elapsed() >= PREFACE_TIMEOUT);
        // A handshake that takes half of the time leaves the other half for the preface.
        let start = Instant::now();
        let (_client, connection) = connected();
        let slow = async |io| {
            sleep(PREFACE_TIMEOUT / 2).await;
            Ok::<_, io::Error>(io)
        };
        let mut connection = connection.upgrade(slow).await.unwrap();
        assert_eq!(
            connection.read_u8().await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        assert!(start.elapsed() < PREFACE_TIMEOUT * 5 / 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_lived_connection_ends_although_its_client_never_pauses() {
        let start = Instant::now();
        let (mut client, connection) = connected();
        let talk = async move {
            for _ in 0..200 {
                // Fails once the connection has ended.
                let _ = client.write_all(&[b'P'; PREFACE_BYTES]).await;
                sleep(PREFACE_TIMEOUT / 100).await;
            }
        };
        let mut connection = connection.short_lived();
        let listen = async move {
            let ended = connection.read_to_end(&mut Vec::new()).await;
            (ended, start.elapsed())
        };
        let ((ended, after), ()) = tokio::join!(listen, talk);
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(after < PREFACE_TIMEOUT * 11 / 10, "{after:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_lived_connection_ends_although_its_client_reads_nothing() {
        let (_client, connection) = connected();
        let mut connection = connection.short_lived();
        let sent = timeout(PREFACE_TIMEOUT * 2, connection.write_all(&[0; 4096])).await;
        let error = sent.expect("the write should fail at the deadline").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_fails_only_if_the_client_stops_reading() {
        let (mut client, mut connection) = connected();
        let read_slowly = async {
            for _ in 0..3 {
                sleep(WRITE_TIMEOUT * 3 / 4).await;
                client.read_exact(&mut [0; 1024]).await.unwrap();
            }
        };
        let (sent, ()) = tokio::join!(connection.write_all(&[0; 4096]), read_slowly);
        sent.unwrap();
        let sent = timeout(WRITE_TIMEOUT * 2, connection.write_all(b"x")).await;
        let error = sent.expect("the write should fail at the deadline").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_may_be_idle_after_its_preface() {
        let (mut client, mut connection) = connected();
        client.write_all(&[b'P'; PREFACE_BYTES]).await.unwrap();
        let mut preface = [0; PREFACE_BYTES];
        connection.read_exact(&mut preface).await.unwrap();
        let later = async {
            sleep(PREFACE_TIMEOUT * 10).await;
            client.write_all(b"x").await.unwrap();
        };
        let (read, ()) = tokio::join!(connection.read_u8(), later);
        assert_eq!(read.unwrap(), b'x');
    }
}
