//! The protocol of a prelude, without IO: where it goes among the driver's requests, and which of the server's messages answer it.

use std::io;

use bytes::{Buf as _, BytesMut};
use postgres_protocol::message::backend::{
    BIND_COMPLETE_TAG, CLOSE_COMPLETE_TAG, COMMAND_COMPLETE_TAG, DATA_ROW_TAG, ERROR_RESPONSE_TAG,
    NOTICE_RESPONSE_TAG, NOTIFICATION_RESPONSE_TAG, PARAMETER_STATUS_TAG, PARSE_COMPLETE_TAG,
    READY_FOR_QUERY_TAG,
};
use postgres_protocol::message::frontend;
use tokio::sync::oneshot;
use tokio_postgres::error::SqlState;

use super::{PreludeResult, QueuedPrelude};
use crate::connections::error_fields::error_field;

const QUERY_TAG: u8 = b'Q';
const SYNC_TAG: u8 = b'S';
const TERMINATE_TAG: u8 = b'X';

/// The length of a message's tag and length field.
const HEADER: usize = 5;

/// The status in a `ReadyForQuery` with which the server refuses all statements but a rollback.
const IN_FAILED_TRANSACTION: &[u8] = b"E";

#[derive(Default)]
pub(super) struct Framing {
    /// Bytes for the server.
    pub(super) outbound: BytesMut,
    /// Bytes from the server.
    pub(super) inbound: BytesMut,
    /// The bytes of the server's current message that the driver has not got yet. Messages are streamed, because a row may be large.
    undelivered: usize,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The server has not begun to answer the prelude, and may still answer an earlier `Close`.
    Sent(InFlight),
    Running(InFlight),
    /// The prelude has failed, and the server's `ReadyForQuery` is outstanding.
    Failed,
}

struct InFlight {
    result: oneshot::Sender<PreludeResult>,
    value: Option<String>,
    /// Reports the success of a piggybacked statement, which runs first.
    piggyback: Option<oneshot::Sender<()>>,
    /// Whether the request behind the prelude is a simple query, which has no `Sync`.
    lacks_sync: bool,
}

/// What becomes of a message from the server.
enum Route {
    Deliver,
    Discard,
}

impl Framing {
    /// Whether the driver's requests have to wait. They follow a `Sync`, so they would run in autocommit mode if a `begin` has failed.
    pub(super) fn is_blocked(&self) -> bool {
        !matches!(self.state, State::Idle)
    }

    /// Queues the driver's requests, which consist of whole messages, and returns the number of bytes taken. With a prelude, that is only
    /// the first request.
    pub(super) fn write(&mut self, prelude: Option<QueuedPrelude>, requests: &[u8]) -> io::Result<usize> {
        let Some(QueuedPrelude { prelude, result }) =
            prelude.filter(|_| requests.first() != Some(&TERMINATE_TAG))
        else {
            self.outbound.extend_from_slice(requests);
            return Ok(requests.len());
        };
        let (length, last_tag) = first_request(requests).ok_or_else(|| violation("an incomplete request"))?;
        let piggyback = prelude.piggybacks.and_then(|queue| queue.take());
        if let Some(piggyback) = &piggyback {
            self.outbound.extend_from_slice(&piggyback.messages);
        }
        self.outbound.extend_from_slice(&prelude.messages);
        self.outbound.extend_from_slice(&requests[..length]);
        self.state = State::Sent(InFlight {
            result,
            value: None,
            piggyback: piggyback.map(|piggyback| piggyback.succeeded),
            lacks_sync: last_tag == QUERY_TAG,
        });
        Ok(length)
    }

    /// Takes up to `limit` bytes for the driver. Empty if the server has to send more.
    pub(super) fn read(&mut self, limit: usize) -> io::Result<BytesMut> {
        while self.undelivered == 0 {
            let Some((tag, length)) = header(&self.inbound) else {
                return Ok(BytesMut::new());
            };
            let route = match self.state {
                State::Idle => Route::Deliver,
                _ if self.inbound.len() < length => return Ok(BytesMut::new()),
                _ => self.route(tag, length)?,
            };
            match route {
                Route::Deliver => self.undelivered = length,
                Route::Discard => self.inbound.advance(length),
            }
        }
        let count = self.undelivered.min(self.inbound.len()).min(limit);
        self.undelivered -= count;
        Ok(self.inbound.split_to(count))
    }

    /// Handles the next message while a prelude is in flight. An error leaves the state `Failed`, which blocks all requests.
    fn route(&mut self, tag: u8, length: usize) -> io::Result<Route> {
        let body = &self.inbound[HEADER..length];
        // A result's receiver may be gone, because its call was cancelled.
        let (state, route) = match (std::mem::replace(&mut self.state, State::Failed), tag) {
            (state, NOTICE_RESPONSE_TAG | NOTIFICATION_RESPONSE_TAG | PARAMETER_STATUS_TAG)
            | (state @ State::Sent(_), CLOSE_COMPLETE_TAG | READY_FOR_QUERY_TAG)
            | (state @ State::Failed, ERROR_RESPONSE_TAG) => (state, Route::Deliver),
            (State::Sent(prelude) | State::Running(prelude), PARSE_COMPLETE_TAG | BIND_COMPLETE_TAG) => {
                (State::Running(prelude), Route::Discard)
            }
            (State::Running(mut prelude), DATA_ROW_TAG) => {
                prelude.value = Some(only_column(body).ok_or_else(|| violation("an unexpected row"))?);
                (State::Running(prelude), Route::Discard)
            }
            (State::Running(mut prelude), COMMAND_COMPLETE_TAG) => {
                if let Some(succeeded) = prelude.piggyback.take() {
                    let _ = succeeded.send(());
                }
                (State::Running(prelude), Route::Discard)
            }
            (State::Running(prelude), CLOSE_COMPLETE_TAG) => {
                let _ = prelude.result.send(Ok(prelude.value));
                (State::Idle, Route::Discard)
            }
            // The server skips the driver's request, so the driver takes the error as the reply to it.
            (State::Sent(prelude) | State::Running(prelude), ERROR_RESPONSE_TAG) => {
                if prelude.lacks_sync {
                    frontend::sync(&mut self.outbound);
                }
                let code = error_field(body, b'C').unwrap_or_default();
                let _ = prelude.result.send(Err(SqlState::from_code(&code)));
                (State::Failed, Route::Deliver)
            }
            (State::Failed, READY_FOR_QUERY_TAG) if body == IN_FAILED_TRANSACTION => {
                (State::Idle, Route::Deliver)
            }
            (State::Failed, READY_FOR_QUERY_TAG) => {
                let error = "the SQL transaction did not begin; closing the connection, because its statements would autocommit";
                return Err(io::Error::other(error));
            }
            _ => return Err(violation(&format!("the reply {:?}", char::from(tag)))),
        };
        self.state = state;
        Ok(route)
    }
}

fn violation(what: &str) -> io::Error {
    let error = format!("protocol violation while beginning an SQL transaction: {what}");
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The tag and the total length of the first message, which is at least [`HEADER`].
fn header(bytes: &[u8]) -> Option<(u8, usize)> {
    let [tag, length @ ..] = *bytes.first_chunk::<HEADER>()?;
    let length = (u32::from_be_bytes(length) as usize).saturating_add(1);
    Some((tag, length.max(HEADER)))
}

/// The length of the first request, and the tag of its last message.
fn first_request(requests: &[u8]) -> Option<(usize, u8)> {
    let mut end = 0;
    loop {
        let (tag, length) = header(requests.get(end..)?)?;
        end = end.checked_add(length)?;
        if matches!(tag, SYNC_TAG | QUERY_TAG) {
            return (end <= requests.len()).then_some((end, tag));
        }
    }
}

/// The text in a `DataRow`. None unless it has exactly one column, which is not null.
fn only_column(row: &[u8]) -> Option<String> {
    let (length, text) = row.strip_prefix(&[0, 1])?.split_first_chunk()?;
    let is_whole = u32::from_be_bytes(*length) as usize == text.len();
    is_whole.then(|| String::from_utf8_lossy(text).into_owned())
}

#[cfg(test)]
mod tests;
