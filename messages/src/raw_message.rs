//! Reads a message as a broker has delivered it.
//!
//! Producers follow one of three conventions, which are tried in this order. A CloudEvent in *structured
//! mode* has its attributes and data in the body. Its content type is `application/cloudevents+json`, or it
//! has none, because the binding for NATS predates headers. One in *binary mode*, as the relay sends it, has
//! its attributes in headers. A *plain* message has neither, but an id in the field that its broker has for
//! that. Anything else is [`Unreadable`], and a consumer's [mapping](crate::Consumer::map_unreadable) may
//! still read it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost_types::Timestamp;
use serde_json::value::RawValue;

use crate::cloud_events::{CONTENT_TYPE, EXTENSION, PACKED_HEADERS, TRACE_PARENT, TRANSACTION, VERSION};
use crate::message::Message;
use crate::subscriber::Unreadable;

const STRUCTURED: &str = "application/cloudevents";
const STRUCTURED_JSON: &str = "application/cloudevents+json";

/// Names and values, of headers or of attributes.
type Fields = BTreeMap<String, String>;

/// A delivery, in the terms that all brokers have in common. An adapter fills it in, and
/// [parses](Self::parse) it.
#[derive(Clone, Debug, Default)]
pub struct RawMessage {
    /// The broker's own id or position of this delivery, which identifies it if it is unreadable.
    pub position: String,
    /// The topic from which it came.
    pub topic: String,
    /// The key by which the broker has ordered it, such as the key of a Kafka record. It takes precedence
    /// over the event's subject.
    pub key: Option<String>,
    /// The id that its producer has put into the broker's field for that, such as AMQP's `message-id`.
    pub id: Option<String>,
    /// Its headers, with decoded values. A content type that the broker keeps elsewhere goes here, too, as
    /// `content-type`.
    pub headers: Vec<(String, String)>,
    /// Its body.
    pub payload: Bytes,
}

impl RawMessage {
    /// Reads the message. `prefix` begins the names of attributes in the broker's CloudEvents binding, such
    /// as `ce-`.
    ///
    /// # Errors
    ///
    /// The message follows no known convention, or breaks its own.
    pub fn parse(self, prefix: &str) -> Result<Message, Unreadable> {
        self.read(self.fields(prefix))
            .map_err(|reason| self.reject(prefix, reason))
    }

    /// Gives the message up as unreadable, for a reason that only the adapter can see, such as a header that
    /// is not text.
    pub fn reject(self, prefix: &str, reason: String) -> Unreadable {
        Unreadable {
            reason,
            headers: self.fields(prefix),
            id: self.position,
            topic: self.topic,
            key: self.key,
            payload: self.payload,
        }
    }

    /// The first value of each header, by its normalized name.
    fn fields(&self, prefix: &str) -> Fields {
        let mut headers = Fields::new();
        for (name, value) in &self.headers {
            headers
                .entry(normalize(name, prefix))
                .or_insert_with(|| value.clone());
        }
        headers
    }

    fn read(&self, mut headers: Fields) -> Result<Message, String> {
        unpack_headers(&mut headers)?;
        let mut payload = self.payload.clone();
        let is_binary = headers.keys().any(|name| name.starts_with(EXTENSION));
        if !is_binary && headers.get(CONTENT_TYPE).is_none_or(String::is_empty) && is_event(&payload) {
            headers.insert(CONTENT_TYPE.to_owned(), STRUCTURED_JSON.to_owned());
        }
        let is_structured = headers
            .get(CONTENT_TYPE)
            .is_some_and(|name| media_type(name).starts_with(STRUCTURED));
        if is_structured {
            payload = unwrap_structured(&self.payload, &mut headers)?;
        }
        let is_plain = !is_structured && !is_binary;
        let mut take = |name: &str| headers.remove(name).filter(|value| !value.is_empty());
        let (trace_parent, transaction) = (take(TRACE_PARENT), take(TRANSACTION));
        // Some bindings, and the tracing extension, carry these two as attributes.
        let trace_parent = take("ce-traceparent").or(trace_parent);
        let content_type = take("ce-datacontenttype").or(take(CONTENT_TYPE));
        if let Some(version) = take("ce-specversion").filter(|version| version != VERSION) {
            return Err(format!(
                "the attribute specversion is {version}, and only {VERSION} is supported"
            ));
        }
        let mut required = |name: &str| {
            take(&format!("{EXTENSION}{name}")).ok_or(format!("the attribute {name} is missing"))
        };
        let (id, source, kind) = match self.id.clone().filter(|id| is_plain && !id.is_empty()) {
            // Producers choose their ids independently, and the topic is all that tells them apart.
            Some(id) => (id, self.topic.clone(), String::new()),
            None if is_plain => return Err("it is no CloudEvent, and has no id".to_owned()),
            None => (required("id")?, required("source")?, required("type")?),
        };
        let time = take("ce-time").map_or(Ok(SystemTime::UNIX_EPOCH), |time| parse_time(&time))?;
        let subject = take("ce-subject");
        // A message without any key has no order, so it waits for no other.
        let key = self.key.clone().filter(|key| !key.is_empty());
        let key = key.or(subject.clone()).unwrap_or_else(|| id.clone());
        headers.extend(
            subject
                .filter(|subject| *subject != key)
                .map(|subject| ("ce-subject".to_owned(), subject)),
        );
        Ok(Message {
            id,
            source,
            topic: self.topic.clone(),
            key,
            kind,
            time,
            trace_parent,
            transaction,
            offset: None,
            content_type,
            headers,
            payload,
        })
    }
}

/// The name of a header, the same at every broker: in lower case, and with `ce-` for the binding's prefix.
fn normalize(name: &str, prefix: &str) -> String {
    let name = name.to_ascii_lowercase();
    match name.strip_prefix(&prefix.to_ascii_lowercase()) {
        Some(attribute) => format!("{EXTENSION}{attribute}"),
        None => name,
    }
}

/// Replaces [`PACKED_HEADERS`] by the headers that it contains. A header that is there already counts.
fn unpack_headers(headers: &mut Fields) -> Result<(), String> {
    let Some(packed) = headers.remove(PACKED_HEADERS).filter(|packed| !packed.is_empty()) else {
        return Ok(());
    };
    let unpacked: Fields = serde_json::from_str(&packed)
        .map_err(|_| format!("the header {PACKED_HEADERS} is no JSON object of strings"))?;
    for (name, value) in unpacked {
        headers.entry(name.to_ascii_lowercase()).or_insert(value);
    }
    Ok(())
}

/// A content type without its parameters.
fn media_type(content_type: &str) -> String {
    let name = content_type.split(';').next().unwrap_or_default();
    name.trim().to_ascii_lowercase()
}

fn parse_time(time: &str) -> Result<SystemTime, String> {
    let parsed = time.parse::<Timestamp>().and_then(SystemTime::try_from);
    parsed.map_err(|_| {
        format!("the attribute time is {time}, which is not a time such as 2026-01-31T12:00:00Z")
    })
}

/// Whether a body is a JSON object with all the attributes that an event needs.
fn is_event(body: &[u8]) -> bool {
    let members = serde_json::from_slice::<BTreeMap<String, &RawValue>>(body);
    let members = members.unwrap_or_default();
    let text = |name: &str| serde_json::from_str::<String>(members.get(name)?.get()).ok();
    text("specversion").as_deref() == Some(VERSION)
        && ["id", "source", "type"].map(text).iter().all(Option::is_some)
}

/// Moves the attributes of an event in the JSON format into `headers`, and returns its data.
fn unwrap_structured(body: &[u8], headers: &mut Fields) -> Result<Bytes, String> {
    let format = media_type(&headers.remove(CONTENT_TYPE).unwrap_or_default());
    if format != STRUCTURED_JSON {
        return Err(format!(
            "its format is {format}, and only {STRUCTURED_JSON} is supported"
        ));
    }
    // The parser's error has a position, and quotes no content but for a bare value.
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).map_err(|error| {
        format!(
            "its body is no JSON object (line {}, column {})",
            error.line(),
            error.column()
        )
    })?;
    let (data, encoded) = (members.remove("data"), members.remove("data_base64"));
    // Headers may repeat the attributes, but the body counts.
    headers.retain(|name, _| !name.starts_with(EXTENSION));
    for (name, value) in members {
        let value = match serde_json::from_str::<Option<String>>(value.get()) {
            Ok(None) => continue,
            Ok(Some(text)) => text,
            Err(_) if value.get().starts_with(['{', '[', '"']) => {
                return Err(format!("the attribute {name} is no text, number or boolean"));
            }
            Err(_) => value.get().to_owned(),
        };
        headers.insert(format!("{EXTENSION}{}", name.to_ascii_lowercase()), value);
    }
    if let Some(encoded) = encoded.filter(|encoded| encoded.get() != "null") {
        let text = serde_json::from_str::<String>(encoded.get()).ok();
        let bytes = text.and_then(|text| BASE64_STANDARD.decode(text).ok());
        return Ok(bytes.ok_or("its data_base64 is not Base64")?.into());
    }
    let Some(data) = data else {
        return Ok(Bytes::new());
    };
    let content_type = headers.entry("ce-datacontenttype".to_owned());
    let content_type = media_type(content_type.or_insert_with(|| "application/json".to_owned()));
    let is_json = content_type.ends_with("/json") || content_type.ends_with("+json");
    Ok(match serde_json::from_str::<String>(data.get()) {
        Ok(text) if !is_json => text.into(),
        _ => data.get().to_owned().into(),
    })
}
