//! A dead letter, and how its table stores messages.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use unanimo_sql::{Row, Value};

use super::tables::NEVER;
use crate::cloud_events::CONTENT_TYPE;
use crate::inbox::{Mark, bounded};
use crate::message::Message;
use crate::subscriber::Unreadable;

/// Maximum characters of an error that is stored.
const MAX_ERROR: usize = 2000;

/// Prefix of the `kind` of saga commands, which a saga sends to itself.
const COMMAND: &str = "unanimo.saga.";

/// The `kind` of the command that runs a saga's step.
pub(crate) const RUN_COMMAND: &str = "unanimo.saga.run";

/// A message that a consumer could not handle. Later messages of its key wait behind it.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// Identifies the dead letter for operators.
    pub number: i64,
    /// The consumer that could not handle it.
    pub consumer: String,
    /// The parsed message, or the raw delivery if it is unreadable.
    pub message: Result<Message, Unreadable>,
    /// The error of the last attempt, shortened to 2000 characters.
    pub error: String,
    /// The number of failed attempts.
    pub attempts: u32,
    /// When the message became a dead letter, or moved to the head of its key's queue.
    pub since: SystemTime,
    /// When the consumer retries the message. None if it waits for an operator.
    pub next_attempt: Option<SystemTime>,
    /// The number of messages that wait behind it.
    pub waiting: u64,
}

impl DeadLetter {
    /// Reads a row of the query `LIST` or `LIST_WINDOW`.
    pub(super) fn read(row: &Row) -> Self {
        let (number, message) = read(row);
        let count = |index| row.integer(index).max(0).unsigned_abs();
        let due = row.integer(16);
        Self {
            number,
            message,
            consumer: row.text(12).unwrap_or_default(),
            attempts: u32::try_from(count(13)).unwrap_or(u32::MAX),
            error: row.text(14).unwrap_or_default(),
            since: from_micros(row.integer(15)),
            next_attempt: (due != NEVER).then(|| from_micros(due)),
            waiting: count(17),
        }
    }
}

/// A message, or why it is unreadable.
pub(crate) type MessageResult = Result<Message, Unreadable>;

/// The ordering key of a delivery, derived from the message's own key. Messages with the same ordering key
/// are handled in order. Each unreadable message has an ordering key of its own.
pub(crate) fn ordering_key(delivered: &MessageResult) -> String {
    match delivered {
        Ok(message) => message_ordering_key(&message.key),
        Err(unreadable) => bounded(format!("unreadable {} {}", unreadable.topic, unreadable.id)),
    }
}

pub(crate) fn message_ordering_key(key: &str) -> String {
    bounded(format!("key {key}"))
}

/// The ordering key of a dead letter. A saga's own commands get a different ordering key than the messages
/// that services send to it, so that a refused message delays neither the saga's deadline nor its
/// compensations.
pub(super) fn dead_letter_ordering_key(delivered: &MessageResult) -> String {
    match delivered {
        Ok(message) if is_saga_command(message) => command_ordering_key(&message.key),
        _ => ordering_key(delivered),
    }
}

pub(crate) fn is_saga_command(message: &Message) -> bool {
    message.kind.starts_with(COMMAND)
}

pub(crate) fn command_ordering_key(saga: &str) -> String {
    bounded(format!("saga {saga}"))
}

/// Identifies a message among those with its ordering key.
pub(super) fn mark(delivered: &MessageResult) -> String {
    match delivered {
        Ok(message) => Mark::from(message).id().to_owned(),
        Err(unreadable) => bounded(unreadable.id.clone()),
    }
}

/// The values of a message's columns.
pub(super) struct MessageColumns<'a> {
    texts: [Cow<'a, str>; 5],
    time: i64,
    trace_parent: Option<&'a str>,
    transaction: Option<&'a str>,
    payload: &'a [u8],
    unreadable: Option<Cow<'a, str>>,
    headers: Option<String>,
}

impl<'a> MessageColumns<'a> {
    pub(super) fn of(delivered: &'a MessageResult) -> Self {
        match delivered {
            Ok(message) => Self {
                texts: [
                    &message.id,
                    &message.source,
                    &message.topic,
                    &message.key,
                    &message.kind,
                ]
                .map(|text| Cow::Borrowed(text.as_str())),
                time: to_micros(message.time),
                trace_parent: message.trace_parent.as_deref(),
                transaction: message.transaction.as_deref(),
                payload: &message.payload,
                unreadable: None,
                headers: encode_headers(&message.headers, message.content_type.as_deref()),
            },
            Err(unreadable) => Self {
                texts: [
                    unreadable.id.as_str(),
                    "",
                    &unreadable.topic,
                    unreadable.key.as_deref().unwrap_or_default(),
                    "",
                ]
                .map(storable),
                time: 0,
                trace_parent: None,
                transaction: None,
                payload: &unreadable.payload,
                unreadable: Some(excerpt(&unreadable.reason)),
                headers: encode_headers(&unreadable.headers, None),
            },
        }
    }

    /// The values, in the order of the table's columns.
    pub(super) fn values(&self) -> [Value<'_>; 11] {
        let [id, source, topic, key, kind] = &self.texts;
        [
            Value::Text(id),
            Value::Text(source),
            Value::Text(topic),
            Value::Text(key),
            Value::Text(kind),
            Value::Integer(self.time),
            Value::OptionalText(self.trace_parent),
            Value::OptionalText(self.transaction),
            Value::Bytes(self.payload),
            Value::OptionalText(self.unreadable.as_deref()),
            Value::OptionalText(self.headers.as_deref()),
        ]
    }
}

/// The headers as a JSON object, which escapes NUL characters. None if there are none.
fn encode_headers(headers: &BTreeMap<String, String>, content_type: Option<&str>) -> Option<String> {
    let headers = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let all: Vec<_> = headers
        .chain(content_type.map(|value| (CONTENT_TYPE, value)))
        .collect();
    (!all.is_empty()).then(|| serde_json::Value::from_iter(all).to_string())
}

/// Replaces NUL characters, which PostgreSQL cannot store.
pub(super) fn storable(text: &str) -> Cow<'_, str> {
    match text.contains('\0') {
        true => Cow::Owned(text.replace('\0', "\u{fffd}")),
        false => Cow::Borrowed(text),
    }
}

/// Shortens an error to the length that is stored, because some errors contain a whole web page.
pub(crate) fn excerpt(error: &str) -> Cow<'_, str> {
    let cut = error.char_indices().nth(MAX_ERROR);
    storable(cut.map_or(error, |(end, _)| &error[..end]))
}

/// Reads the number and the message of a row.
pub(super) fn read(row: &Row) -> (i64, MessageResult) {
    let text = |index| row.text(index).unwrap_or_default();
    let payload = row.bytes(9).unwrap_or_default();
    let mut headers: BTreeMap<String, String> = serde_json::from_str(&text(11)).unwrap_or_default();
    let message = match row.text(10) {
        Some(reason) => Err(Unreadable {
            reason,
            id: text(1),
            topic: text(3),
            key: Some(text(4)).filter(|key| !key.is_empty()),
            headers,
            payload,
        }),
        None => Ok(Message {
            id: text(1),
            source: text(2),
            topic: text(3),
            key: text(4),
            kind: text(5),
            time: from_micros(row.integer(6)),
            trace_parent: row.text(7),
            transaction: row.text(8),
            offset: None,
            content_type: headers.remove(CONTENT_TYPE),
            headers,
            payload,
        }),
    };
    (row.integer(0), message)
}

/// Unix time in microseconds, as the tables store it.
pub(crate) fn to_micros(time: SystemTime) -> i64 {
    let micros = |duration: Duration| i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => micros(since),
        Err(before) => -micros(before.duration()),
    }
}

pub(crate) fn from_micros(micros: i64) -> SystemTime {
    let duration = Duration::from_micros(micros.unsigned_abs());
    let time = match micros {
        0.. => UNIX_EPOCH.checked_add(duration),
        _ => UNIX_EPOCH.checked_sub(duration),
    };
    time.unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_kept_to_the_microsecond() {
        for micros in [0, 1, -1, 1_766_478_392_320_001] {
            assert_eq!(to_micros(from_micros(micros)), micros);
        }
        assert_eq!(from_micros(i64::MIN), from_micros(i64::MIN), "no panic");
    }
}
