//! The events that a service sends, and their limits.

use std::collections::BTreeMap;

use super::SendError;
use crate::cloud_events::{CONTENT_TYPE, EXTENSION, TRACE_PARENT};

/// Maximum characters of a topic, a key, a kind, a trace parent and a content type.
pub const MAX_CHARACTERS: usize = 255;

/// Maximum bytes of a payload. Most brokers have lower default limits.
pub const MAX_PAYLOAD: usize = 8 << 20;

const MAX_HEADERS: usize = 64;

/// AMQP allows 255 bytes, which include the prefix of its CloudEvents binding.
const MAX_NAME_BYTES: usize = 128;

/// Maximum bytes of the names and values of an event's headers together.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// The CloudEvents attributes that are fields of a [`Message`](crate::Message).
const OWN_ATTRIBUTES: [&str; 9] = [
    "data",
    "datacontenttype",
    "id",
    "source",
    "specversion",
    "subject",
    "time",
    "traceparent",
    "type",
];

/// Begin the names of this library's headers, of attributes at Kafka and RabbitMQ, and of headers that NATS
/// takes as commands.
const RESERVED_PREFIXES: [&str; 4] = ["unanimo-", "ce_", "cloudevents_", "nats-"];

/// An event to send.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// The subject of the event, such as an order's number.
    pub key: &'a str,
    /// The kind of event, such as `OrderPlaced`.
    pub kind: &'a str,
    /// The content, in any format.
    pub payload: &'a [u8],
}

impl<'a> Event<'a> {
    /// This event with a [content type](EventWithHeaders::content_type).
    pub fn content_type(self, content_type: impl Into<String>) -> EventWithHeaders<'a> {
        EventWithHeaders::from(self).content_type(content_type)
    }

    /// This event with a [header](EventWithHeaders::header).
    pub fn header(self, name: &str, value: impl Into<String>) -> EventWithHeaders<'a> {
        EventWithHeaders::from(self).header(name, value)
    }
}

/// An [`Event`] with a content type or further headers. [`Outbox::send`](super::Outbox::send) checks them.
#[derive(Clone, Debug)]
#[must_use]
pub struct EventWithHeaders<'a> {
    pub(super) event: Event<'a>,
    pub(super) content_type: Option<String>,
    pub(super) headers: BTreeMap<String, String>,
}

impl<'a> From<Event<'a>> for EventWithHeaders<'a> {
    fn from(event: Event<'a>) -> Self {
        Self {
            event,
            content_type: None,
            headers: BTreeMap::new(),
        }
    }
}

impl EventWithHeaders<'_> {
    /// Sets the media type of the payload, such as `application/json`.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Sets a header, and replaces an earlier one of this name. The name is sent in lower case. It has up to
    /// 128 ASCII letters, digits, `-`, `_` and `.`; one that begins with `ce-` is a CloudEvents attribute,
    /// such as `ce-dataschema`. The value is any text that is not empty and has no control character. An
    /// event may have 64 headers, with 8 KiB of names and values.
    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.insert(name.to_ascii_lowercase(), value.into());
        self
    }

    pub(super) fn check(&self) -> Result<(), SendError> {
        refuse("key", header_problem(self.event.key))?;
        refuse("kind", header_problem(self.event.kind))?;
        refuse(
            "content type",
            self.content_type.as_deref().and_then(content_type_problem),
        )?;
        refuse("headers", size_problem(&self.headers))?;
        for (name, value) in &self.headers {
            let problem = name_problem(name).or_else(|| text_problem(value));
            refuse("header", problem.map(|problem| format!("{name:?} {problem}")))?;
        }
        match self.event.payload.len() {
            ..=MAX_PAYLOAD => Ok(()),
            bytes => Err(SendError::TooLarge { bytes }),
        }
    }
}

pub(super) fn refuse(name: &'static str, problem: Option<String>) -> Result<(), SendError> {
    problem.map_or(Ok(()), |problem| Err(SendError::Malformed { name, problem }))
}

/// Why a text cannot be one of the headers that every message has.
pub(crate) fn header_problem(text: &str) -> Option<String> {
    let characters = text.chars().count();
    let too_long = || format!("has {characters} characters, and the limit is {MAX_CHARACTERS}");
    text_problem(text).or_else(|| (characters > MAX_CHARACTERS).then(too_long))
}

fn text_problem(text: &str) -> Option<String> {
    if text.is_empty() {
        Some("is empty".to_owned())
    } else if text.contains(char::is_control) {
        Some("has a control character, which is not allowed in a header".to_owned())
    } else {
        None
    }
}

fn content_type_problem(text: &str) -> Option<String> {
    let media_type = text.trim_start().to_ascii_lowercase();
    header_problem(text).or_else(|| {
        if !text.is_ascii() || !text.contains('/') {
            Some("is no media type, such as application/json".to_owned())
        } else if media_type.starts_with("application/cloudevents") {
            // A consumer would take the id and the key from the payload.
            Some(
                "is that of a whole CloudEvent: send its data as the payload, and its extensions as headers"
                    .to_owned(),
            )
        } else {
            None
        }
    })
}

fn size_problem(headers: &BTreeMap<String, String>) -> Option<String> {
    let count = headers.len();
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if count > MAX_HEADERS {
        Some(format!("number {count}, and the limit is {MAX_HEADERS}"))
    } else if bytes > MAX_HEADER_BYTES {
        Some(format!("have {bytes} bytes, and the limit is {MAX_HEADER_BYTES}"))
    } else {
        None
    }
}

fn name_problem(name: &str) -> Option<String> {
    let consists_of = |text: &str, others: &str| {
        let is_allowed = |one: char| one.is_ascii_alphanumeric() || others.contains(one);
        !text.is_empty() && text.chars().all(is_allowed)
    };
    if name.len() > MAX_NAME_BYTES || !consists_of(name, "-_.") {
        return Some(format!(
            "needs a name of 1 to {MAX_NAME_BYTES} ASCII letters, digits, '-', '_' and '.'"
        ));
    }
    let problem = match (name, name.strip_prefix(EXTENSION)) {
        (CONTENT_TYPE, _) => "is reserved: use Event::content_type",
        (TRACE_PARENT, _) => "is reserved: use Outbox::traced",
        (_, Some(attribute)) if OWN_ATTRIBUTES.contains(&attribute) => "is reserved: the relay sets it",
        (_, Some(attribute)) if !consists_of(attribute, "") => {
            "is a CloudEvents attribute, whose name has only letters and digits after ce-"
        }
        _ => {
            let prefix = RESERVED_PREFIXES
                .iter()
                .find(|prefix| name.starts_with(**prefix))?;
            return Some(format!("is reserved, as are all names that begin with {prefix}"));
        }
    };
    Some(problem.to_owned())
}
