//! Converts messages to entries of a stream, and back. CloudEvents has no binding for Redis, so the fields
//! are named like the headers of the HTTP binding.

use std::fmt;

use bytes::Bytes;
use redis::{Cmd, Value};
use unanimo_messages::broker::{EXTENSION as PREFIX, is_interpreted};
use unanimo_messages::{Message, RawMessage, Unreadable};

/// CloudEvents' name for the payload.
const DATA: &str = "data";

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: EntryId,
    /// None if the entry was deleted from the stream.
    fields: Option<Vec<(String, Vec<u8>)>>,
}

/// The id of an entry, ordered as in its stream. The default precedes all entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    milliseconds: u64,
    sequence: u64,
}

impl EntryId {
    fn parse(text: &str) -> Option<Self> {
        let (milliseconds, sequence) = text.split_once('-')?;
        Some(Self {
            milliseconds: milliseconds.parse().ok()?,
            sequence: sequence.parse().ok()?,
        })
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.milliseconds, self.sequence)
    }
}

/// The command that appends a message to its topic's stream.
pub(crate) fn append(message: &Message) -> Cmd {
    let mut command = redis::cmd("XADD");
    command.arg(&message.topic).arg("*");
    // The payload comes first, because a header may have the same name.
    command.arg(DATA).arg(&message.payload[..]);
    for (name, value) in message.headers(PREFIX) {
        command.arg(name).arg(value);
    }
    command
}

/// Parses a list of entries.
pub(crate) fn entries(list: Value) -> Vec<Entry> {
    array(list).into_iter().filter_map(entry).collect()
}

/// Reads a string from a reply.
pub(crate) fn text(value: Value) -> Option<String> {
    match value {
        Value::BulkString(bytes) => String::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}

/// Reads a list from a reply; empty for any other value.
pub(crate) fn array(value: Value) -> Vec<Value> {
    match value {
        Value::Array(values) => values,
        _ => Vec::new(),
    }
}

fn entry(value: Value) -> Option<Entry> {
    let mut parts = array(value).into_iter();
    let id = EntryId::parse(&text(parts.next()?)?)?;
    let fields = match parts.next()? {
        Value::Array(values) => Some(pairs(values)),
        _ => None,
    };
    Some(Entry { id, fields })
}

fn pairs(values: Vec<Value>) -> Vec<(String, Vec<u8>)> {
    let (mut values, mut pairs) = (values.into_iter(), Vec::new());
    while let (Some(name), Some(Value::BulkString(value))) = (values.next(), values.next()) {
        pairs.push((text(name).unwrap_or_default(), value));
    }
    pairs
}

impl Entry {
    /// The total size of the entry's fields, in bytes.
    pub(crate) fn size(&self) -> usize {
        let fields = self.fields.iter().flatten();
        fields.map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Parses a message written by this library, or by another producer that follows CloudEvents. None if the
    /// entry was deleted from the stream.
    pub(crate) fn message(self, topic: &str) -> Option<Result<Message, Unreadable>> {
        let mut fields = self.fields?;
        let data = fields.iter().position(|(name, _)| name == DATA);
        let payload = data.map_or(Bytes::new(), |at| fields.remove(at).1.into());
        let (mut headers, mut binary) = (Vec::new(), None);
        for (name, value) in fields {
            match String::from_utf8(value) {
                Ok(value) => headers.push((name, value)),
                Err(_) if is_interpreted(&name, PREFIX) => binary = Some(name),
                // Other producers may have binary fields of their own, for which a message has no place.
                Err(_) => {}
            }
        }
        // The id of an entry identifies no message: a producer that retries gets a new one.
        let raw = RawMessage {
            position: self.id.to_string(),
            topic: topic.to_owned(),
            headers,
            payload,
            ..RawMessage::default()
        };
        Some(match binary {
            Some(name) => Err(raw.reject(PREFIX, format!("the field {name} is not UTF-8"))),
            None => raw.parse(PREFIX),
        })
    }
}
