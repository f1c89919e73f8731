//! The replication protocol, which `tokio-postgres` does not support: the server streams its write-ahead log,
//! decoded by an output plugin.

mod login;

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use postgres_protocol::message::backend::{COPY_OUT_RESPONSE_TAG, ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_postgres::fallible_iterator::FallibleIterator as _;

use crate::BoxError;

/// Minimum buffer for a read.
const READ_BYTES: usize = 16 << 10;

/// The tag of `CopyBothResponse`, with which the server begins to send its log.
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

/// PostgreSQL's timestamps start in the year 2000.
const EPOCH: Duration = Duration::from_secs(946_684_800);

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

type Socket = Box<dyn Stream>;

/// A session of the replication protocol. Dropping it ends the session, and removes its temporary slot.
pub struct Replication {
    socket: Socket,
    received: BytesMut,
    /// The position in the log up to which messages have arrived.
    position: u64,
}

/// An event from the server's log.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// A message of the output plugin.
    Message(Bytes),
    /// A keepalive: the server has read more of its log, and has no message.
    Progress {
        /// Whether the server waits for a confirmation, for example during its shutdown.
        is_urgent: bool,
    },
}

impl Replication {
    /// Runs a command. Returns when the command has ended, or when the server begins to send its log. The
    /// result is the value of the last row, which must have a single column.
    ///
    /// # Errors
    ///
    /// The connection is lost, or the server refuses the command. After a refusal the session stays usable.
    pub async fn run(&mut self, command: &str) -> Result<String, BoxError> {
        self.send(|message| frontend::query(command, message)).await?;
        let (mut value, mut refused) = (String::new(), None);
        loop {
            let message = match self.receive().await {
                Ok(message) => message,
                // The server closes the connection after a fatal error, so its error message takes priority
                // over the read error.
                Err(error) => return Err(refused.unwrap_or(error)),
            };
            match message {
                Message::DataRow(row) => {
                    let column = row.ranges().next()?.flatten().unwrap_or_default();
                    value = String::from_utf8_lossy(&row.buffer()[column]).into_owned();
                }
                Message::ErrorResponse(error) => refused = Some(refusal(&error)),
                Message::ReadyForQuery(_) | Message::CopyOutResponse(_) => {
                    return refused.map_or(Ok(value), Err);
                }
                _ => {}
            }
        }
    }

    /// The next event after `START_REPLICATION`. Cancel-safe.
    ///
    /// # Errors
    ///
    /// The server ends the replication, or the connection is lost.
    pub async fn next(&mut self) -> Result<LogEvent, BoxError> {
        loop {
            let mut content = match self.receive_unless_refused().await? {
                Message::CopyData(data) => data.into_bytes(),
                Message::CopyDone => return Err("the server ended the replication stream".into()),
                _ => continue,
            };
            match content.first() {
                // `XLogData`: the start position, the end position and a timestamp precede the plugin's
                // message.
                Some(b'w') if content.len() >= 25 => {
                    content.advance(9);
                    self.position = self.position.max(content.get_u64());
                    content.advance(8);
                    return Ok(LogEvent::Message(content));
                }
                // Keepalive: a position, a timestamp, and whether to reply immediately.
                Some(b'k') if content.len() >= 18 => {
                    content.advance(1);
                    self.position = self.position.max(content.get_u64());
                    let is_urgent = content.last() == Some(&1);
                    return Ok(LogEvent::Progress { is_urgent });
                }
                _ => return Err(malformed()),
            }
        }
    }

    /// Confirms the received part of the log, which the server may then delete, and requests a keepalive
    /// message.
    ///
    /// # Errors
    ///
    /// The connection is lost.
    pub async fn confirm(&mut self) -> Result<(), BoxError> {
        let time = SystemTime::now().duration_since(UNIX_EPOCH + EPOCH);
        let time = i64::try_from(time.unwrap_or_default().as_micros())?;
        let mut status = BytesMut::new();
        status.put_u8(b'r');
        // Reports the same position as written, flushed and applied.
        for _ in 0..3 {
            status.put_u64(self.position);
        }
        status.put_i64(time);
        status.put_u8(1);
        let status = frontend::CopyData::new(status)?;
        self.send(|message| {
            status.write(message);
            Ok(())
        })
        .await
    }

    async fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), BoxError> {
        let mut message = BytesMut::new();
        write(&mut message)?;
        self.socket.write_all(&message).await?;
        Ok(self.socket.flush().await?)
    }

    /// Receives the next message, and fails if it is an error. Cancel-safe.
    async fn receive_unless_refused(&mut self) -> Result<Message, BoxError> {
        match self.receive().await? {
            Message::ErrorResponse(error) => Err(refusal(&error)),
            message => Ok(message),
        }
    }

    /// Receives the next message. Cancel-safe.
    async fn receive(&mut self) -> Result<Message, BoxError> {
        loop {
            // The parser would allocate whatever length a header claims, so it gets only whole messages.
            if let Some(header) = Header::parse(&self.received)?
                && self.received.len() > usize::try_from(header.len())?
            {
                // The parser lacks `CopyBothResponse`, whose fields are those of `CopyOutResponse`.
                if header.tag() == COPY_BOTH_RESPONSE_TAG {
                    self.received[0] = COPY_OUT_RESPONSE_TAG;
                }
                return Message::parse(&mut self.received)?.ok_or_else(malformed);
            }
            self.received.reserve(READ_BYTES);
            if self.socket.read_buf(&mut self.received).await? == 0 {
                return Err("the server has closed the connection".into());
            }
        }
    }
}

/// The server's message, detail and hint.
fn refusal(error: &ErrorResponseBody) -> BoxError {
    let parts = b"MDH".iter().filter_map(|tag| {
        let field = error.fields().find(|field| Ok(field.type_() == *tag)).ok()??;
        Some(String::from_utf8_lossy(field.value_bytes()).into_owned())
    });
    parts.collect::<Vec<_>>().join(". ").into()
}

fn malformed() -> BoxError {
    "the server's reply violates the PostgreSQL protocol".into()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn session(server: &[&[u8]]) -> Replication {
        Replication {
            socket: Box::new(io::Cursor::new(server.concat())),
            received: BytesMut::new(),
            position: 0,
        }
    }

    #[tokio::test]
    async fn log_messages_and_keepalives_are_distinguished() {
        let message = [&b"d\0\0\0\x1ew"[..], &[0; 15], &[7], &[0; 8], b"B"].concat();
        let progress = [&b"d\0\0\0\x16k"[..], &[0; 7], &[9], &[0; 8], &[1]].concat();
        let mut session = session(&[&message, &progress, b"d\0\0\0\x05x"]);
        let begin = LogEvent::Message(Bytes::from_static(b"B"));
        assert_eq!(session.next().await.unwrap(), begin);
        assert_eq!(session.position, 7);
        let progress = LogEvent::Progress { is_urgent: true };
        assert_eq!(session.next().await.unwrap(), progress);
        assert_eq!(session.position, 9);
        assert!(session.next().await.is_err(), "an unknown message was accepted");
        assert!(
            session.next().await.is_err(),
            "expected an error at end of stream"
        );
    }

    #[tokio::test]
    async fn a_command_reports_the_fatal_error_that_closes_its_connection() {
        let text = b"SFATAL\0Mterminating connection\0\0";
        let length = u32::try_from(text.len() + 4).unwrap().to_be_bytes();
        let fatal = [&b"E"[..], &length, text].concat();
        // The session writes its query over the start of the buffer.
        let mut session = session(&[b"Q\0\0\0\x06x\0", &fatal]);
        let error = session.run("x").await.unwrap_err().to_string();
        assert_eq!(error, "terminating connection");
    }

    #[tokio::test]
    async fn a_server_error_includes_message_and_hint() {
        let text = b"SERROR\0C53400\0Mall replication slots are in use\0HFree one.\0\0";
        let length = u32::try_from(text.len() + 4).unwrap().to_be_bytes();
        let refusal = [&b"E"[..], &length, text].concat();
        let mut session = session(&[&refusal, b"Z\0\0\0\x05I"]);
        let error = session.next().await.unwrap_err().to_string();
        assert_eq!(error, "all replication slots are in use. Free one.");
    }
}
