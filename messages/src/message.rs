//! A message, from the outbox through a broker to an inbox.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A message. Brokers carry its fields as CloudEvents headers in binary mode, so consumers without this
/// library can read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Identifies the message: equal in all its deliveries.
    pub id: String,
    /// The service that sent it (`source`).
    pub source: String,
    /// Its destination: a subject, a topic, a queue.
    pub topic: String,
    /// The subject of the event, such as an order's number (`subject`). Messages of one key arrive in the
    /// order of their commits.
    pub key: String,
    /// The kind of event, such as `OrderPlaced` (`type`).
    pub kind: String,
    /// When the message was written to the outbox (`time`).
    pub time: SystemTime,
    /// The W3C trace context of the caller (`traceparent`).
    pub trace_parent: Option<String>,
    /// The distributed transaction that sent it (`unanimo-transaction`).
    pub transaction: Option<String>,
    /// The position of this delivery in a partition, if the subscriber stores its offsets with the effects.
    pub offset: Option<Offset>,
    /// The media type of the payload, such as `application/json`.
    pub content_type: Option<String>,
    /// All further headers, by their names in lower case, such as `tracestate`. The name of a CloudEvents
    /// attribute begins with `ce-`, whichever prefix the broker uses: `ce-dataschema`.
    pub headers: BTreeMap<String, String>,
    /// The content, which is opaque to brokers and to this library.
    pub payload: Bytes,
}

/// A message with empty fields and the time 1970, for those who fill in only some.
impl Default for Message {
    fn default() -> Self {
        Self {
            id: String::new(),
            source: String::new(),
            topic: String::new(),
            key: String::new(),
            kind: String::new(),
            time: SystemTime::UNIX_EPOCH,
            trace_parent: None,
            transaction: None,
            offset: None,
            content_type: None,
            headers: BTreeMap::new(),
            payload: Bytes::new(),
        }
    }
}

/// The position of a delivery in a partition, which [`Inbox::once`](crate::Inbox::once) stores with the
/// message's effects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    /// Only this consumer's inbox stores the offset: a handler may mark the message in other inboxes, too.
    pub(crate) consumer: String,
    pub(crate) log: String,
    /// The offset after the previous message. Offsets have gaps, for example after a compaction of the log.
    pub(crate) from: i64,
    /// The offset after this message.
    pub(crate) next: i64,
}
