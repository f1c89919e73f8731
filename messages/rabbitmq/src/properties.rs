//! Converts messages to AMQP 0.9.1. CloudEvents defines a binding only for AMQP 1.0; its application
//! properties become headers here.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::time::SystemTime;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use lapin::BasicProperties;
use lapin::message::Delivery;
use lapin::types::{AMQPValue, ShortString};
use prost_types::Timestamp;
use unanimo_messages::broker::{CONTENT_TYPE, Failure, is_interpreted};
use unanimo_messages::{Message, RawMessage, Unreadable};
use uuid::Uuid;

const PREFIX: &str = "cloudEvents:";
/// Prefix of headers from JMS producers, whose property names cannot contain colons.
const OTHER_PREFIX: &str = "cloudEvents_";

/// The beginnings of the names of headers that the server adds.
const SERVER_HEADERS: [&str; 8] = [
    "timestamp_in_ms",
    "x-acquired-count",
    "x-death",
    "x-delivery-count",
    "x-first-death-",
    "x-last-death-",
    "x-routed-by",
    "x-stream-offset",
];

/// Delivery mode: the message survives a restart of the server.
const PERSISTENT: u8 = 2;

/// Bytes reserved in a header frame for the other properties.
const OVERHEAD: usize = 1024;
/// Bytes of each header beyond its name and value: their lengths, and its type.
const HEADER_OVERHEAD: usize = 6;

/// The properties and headers of a message. They have to fit into one frame, because the server closes the
/// connection for a larger one.
pub(crate) fn write(message: &Message, frame_max: usize) -> Result<BasicProperties, Failure> {
    let headers = message.headers(PREFIX);
    let length: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD)
        .sum();
    if length + OVERHEAD > frame_max {
        return Err(Failure::Refused(format!(
            "its headers have {length} bytes, but the server's frame limit is {frame_max}: shorten the key or the headers, or raise \
             frame_max in rabbitmq.conf"
        )));
    }
    let seconds = message
        .time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let mut properties = BasicProperties::default()
        .with_message_id(to_short_string("id", &message.id)?)
        .with_delivery_mode(PERSISTENT)
        .with_timestamp(seconds);
    let mut table = BTreeMap::new();
    for (name, value) in headers {
        if name == CONTENT_TYPE {
            properties = properties.with_content_type(to_short_string("content type", &value)?);
        } else {
            table.insert(
                to_short_string("header name", &name)?,
                AMQPValue::LongString(value.into()),
            );
        }
    }
    Ok(properties.with_headers(table.into()))
}

/// A short string, which AMQP limits to 255 bytes.
pub(crate) fn to_short_string(what: &str, text: &str) -> Result<ShortString, Failure> {
    ShortString::try_new(text).map_err(|_| {
        let length = text.len();
        Failure::Refused(format!(
            "its {what} has {length} bytes, and AMQP allows 255: shorten it"
        ))
    })
}

/// Parses a CloudEvent in either mode, or a plain message with a `message-id`.
pub(crate) fn read(delivery: Delivery) -> Result<Message, Unreadable> {
    let Delivery {
        properties,
        routing_key,
        data,
        ..
    } = delivery;
    let mut raw = RawMessage {
        topic: routing_key.to_string(),
        id: properties.message_id().as_ref().map(ToString::to_string),
        payload: Bytes::from(data),
        ..RawMessage::default()
    };
    if let Some(content_type) = properties.content_type() {
        raw.headers
            .push((CONTENT_TYPE.to_owned(), content_type.to_string()));
    }
    let mut problem = None;
    for (name, value) in properties.headers().iter().flat_map(|headers| headers.inner()) {
        let name = match name.as_str().strip_prefix(OTHER_PREFIX) {
            Some(attribute) => format!("{PREFIX}{attribute}"),
            None => name.to_string(),
        };
        if *value == AMQPValue::Void || SERVER_HEADERS.iter().any(|own| name.starts_with(own)) {
            continue;
        }
        match to_text(value) {
            Some(text) => raw.headers.push((name, text)),
            None if is_interpreted(&name, PREFIX) => {
                problem = Some(format!(
                    "the header {name} is a table or an array, and has to be text"
                ));
            }
            None => {}
        }
    }
    let id = raw.id.clone();
    let parsed = match problem {
        None => raw.parse(PREFIX),
        Some(reason) => Err(raw.reject(PREFIX, reason)),
    };
    // AMQP has no position of a delivery. Its substitute is computed only here, because it reads the whole
    // payload.
    parsed.map_err(|unreadable| Unreadable {
        id: match id {
            // Producers choose their ids independently, so the id alone would make another producer's message
            // count as a duplicate.
            Some(id) => format!("{id} {:016x}", hash(&unreadable.payload)),
            // The message has no id. A hash of the content is unsuitable: another message with equal content
            // would count as a duplicate, and be lost. With a random id, the only risk is that a redelivery
            // becomes a second dead letter.
            None => Uuid::now_v7().to_string(),
        },
        ..unreadable
    })
}

/// A value in the string encoding of CloudEvents, in which binary data is Base64. None for a table or an
/// array.
fn to_text(value: &AMQPValue) -> Option<String> {
    let decode =
        |bytes: &[u8]| str::from_utf8(bytes).map_or_else(|_| BASE64_STANDARD.encode(bytes), str::to_owned);
    Some(match value {
        AMQPValue::LongString(text) => decode(text.as_bytes()),
        AMQPValue::ByteArray(bytes) => decode(bytes.as_slice()),
        AMQPValue::ShortString(text) => text.to_string(),
        AMQPValue::Boolean(flag) => flag.to_string(),
        AMQPValue::ShortShortInt(number) => number.to_string(),
        AMQPValue::ShortShortUInt(number) => number.to_string(),
        AMQPValue::ShortInt(number) => number.to_string(),
        AMQPValue::ShortUInt(number) => number.to_string(),
        AMQPValue::LongInt(number) => number.to_string(),
        AMQPValue::LongUInt(number) => number.to_string(),
        AMQPValue::LongLongInt(number) => number.to_string(),
        AMQPValue::Float(number) => number.to_string(),
        AMQPValue::Double(number) => number.to_string(),
        AMQPValue::DecimalValue(number) => format!("{}e-{}", number.value, number.scale),
        AMQPValue::Timestamp(seconds) => match i64::try_from(*seconds) {
            Ok(seconds) => Timestamp { seconds, nanos: 0 }.to_string(),
            Err(_) => seconds.to_string(),
        },
        AMQPValue::FieldArray(_) | AMQPValue::FieldTable(_) | AMQPValue::Void => return None,
    })
}

/// The hash may change between Rust releases, which at worst stores a redelivered message as a second dead
/// letter.
fn hash(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}
