//! Converts messages to AMQP 0.9.1. CloudEvents defines a binding only for AMQP 1.0; its application properties become headers here.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::time::SystemTime;

use bytes::Bytes;
use lapin::BasicProperties;
use lapin::message::Delivery;
use lapin::types::{AMQPValue, ShortString};
use prost_types::Timestamp;
use unanimo_messages::broker::Failure;
use unanimo_messages::{Message, Unreadable};
use uuid::Uuid;

const PREFIX: &str = "cloudEvents:";
/// Prefix of headers from JMS producers, whose property names cannot contain colons.
const OTHER_PREFIX: &str = "cloudEvents_";

/// Delivery mode: the message survives a restart of the server.
const PERSISTENT: u8 = 2;

/// Bytes reserved in a header frame beyond the header names and values: for lengths, types and other properties.
const OVERHEAD: usize = 1024;

/// The properties and headers of a message. They have to fit into one frame, because the server closes the connection for a
/// larger one.
pub(crate) fn write(message: &Message, frame_max: usize) -> Result<BasicProperties, Failure> {
    let headers = message.headers(PREFIX);
    let length: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if length + OVERHEAD > frame_max {
        return Err(Failure::Refused(format!(
            "its headers have {length} bytes, but the server's frame limit is {frame_max}: shorten the key, or raise frame_max in \
             rabbitmq.conf"
        )));
    }
    let seconds = message
        .time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let headers: BTreeMap<ShortString, AMQPValue> = headers
        .into_iter()
        .map(|(name, value)| (name.into(), AMQPValue::LongString(value.into())))
        .collect();
    Ok(BasicProperties::default()
        .with_message_id(to_short_string("id", &message.id)?)
        .with_delivery_mode(PERSISTENT)
        .with_timestamp(seconds)
        .with_headers(headers.into()))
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

/// Parses a message written by this library, or by another producer that follows CloudEvents.
pub(crate) fn read(delivery: Delivery) -> Result<Message, Unreadable> {
    let Delivery {
        properties,
        routing_key,
        data,
        ..
    } = delivery;
    let payload = Bytes::from(data);
    let header = |name: &str| {
        let value = properties.headers().as_ref()?.inner().get(name)?;
        match value {
            AMQPValue::LongString(text) => String::from_utf8(text.as_bytes().to_vec()).ok(),
            AMQPValue::Timestamp(seconds) => {
                let seconds = i64::try_from(*seconds).ok()?;
                Some(Timestamp { seconds, nanos: 0 }.to_string())
            }
            _ => None,
        }
    };
    let has_other_prefix = header(&format!("{OTHER_PREFIX}id")).is_some();
    let prefix = if has_other_prefix { OTHER_PREFIX } else { PREFIX };
    let topic = routing_key.as_str();
    Message::from_headers(prefix, topic, payload.clone(), header).map_err(|reason| Unreadable {
        reason,
        id: match properties.message_id() {
            // Producers choose their ids independently, so the id alone would make another producer's message count as a duplicate.
            Some(id) => format!("{id} {:016x}", hash(&payload)),
            // The message has no id. A hash of the content is unsuitable: another message with equal content would count as a duplicate,
            // and be lost. With a random id, the only risk is that a redelivery becomes a second dead letter.
            None => Uuid::now_v7().to_string(),
        },
        topic: topic.to_owned(),
        payload,
        ..Unreadable::default()
    })
}

/// The hash may change between Rust releases, which at worst stores a redelivered message as a second dead letter.
fn hash(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}
