//! Converts messages to and from Kafka records, using the CloudEvents Kafka binding.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Header, OwnedHeaders};
use rdkafka::producer::FutureRecord;
use unanimo_messages::broker::is_interpreted;
use unanimo_messages::{Bytes, Message, RawMessage, Unreadable};

use crate::native;

const PREFIX: &str = "ce_";

/// The header with the record's [layout](crate::layout).
const LAYOUT: &str = "unanimo-partitions";

/// The record of a message. Its key selects one of the `partitions`, so messages with the same key stay in
/// order. A message with an empty key becomes a record without one.
///
/// The record's timestamp is the time of publishing, not that of the message, which may have waited in the
/// outbox for days: Kafka deletes records by their timestamp.
pub(crate) fn write(message: &Message, partitions: i32) -> FutureRecord<'_, str, [u8]> {
    let layout = (LAYOUT.to_owned(), partitions.to_string());
    let headers = message.headers(PREFIX).into_iter().chain([layout]);
    let headers = headers.fold(OwnedHeaders::new(), |headers, (name, value)| {
        headers.insert(Header {
            key: &name,
            value: Some(&value),
        })
    });
    FutureRecord {
        key: Some(message.key.as_str()).filter(|key| !key.is_empty()),
        ..FutureRecord::to(&message.topic)
            .partition(native::partition_of(&message.key, partitions))
            .payload(&*message.payload)
            .headers(headers)
    }
}

/// The number of partitions among which a record's producer has chosen. Of another producer only a lower
/// bound is known.
pub(crate) fn layout(record: &BorrowedMessage<'_>) -> i32 {
    let mut headers = native::headers(record).into_iter();
    let header = headers.find(|(name, _)| *name == LAYOUT.as_bytes());
    let stated = header.and_then(|(_, value)| str::from_utf8(value).ok()?.parse().ok());
    stated.unwrap_or(record.partition() + 1)
}

/// Parses a record written by this library, or by another producer.
pub(crate) fn read(record: &BorrowedMessage<'_>) -> Result<Message, Unreadable> {
    let headers = native::headers(record);
    let raw = RawMessage {
        position: format!("{}/{}/{}", record.topic(), record.partition(), record.offset()),
        topic: record.topic().to_owned(),
        key: record.key().map(text),
        id: None,
        headers: headers
            .iter()
            .filter(|(name, _)| *name != LAYOUT.as_bytes())
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
        payload: Bytes::copy_from_slice(record.payload().unwrap_or_default()),
    };
    let binary = headers.iter().filter(|(_, value)| str::from_utf8(value).is_err());
    let read = match binary
        .map(|(name, _)| text(name))
        .find(|name| is_interpreted(name, PREFIX))
    {
        Some(name) => Err(raw.reject(PREFIX, format!("the header {name} is not text"))),
        None => raw.parse(PREFIX),
    };
    read.map_err(|unreadable| {
        // A truncated or recreated log uses its offsets again, and a new record must not count as a duplicate
        // of an earlier dead letter. The hash may change between Rust releases, which at worst stores a
        // redelivered record as a second dead letter.
        let mut hasher = DefaultHasher::new();
        (
            record.timestamp().to_millis(),
            record.key(),
            &headers,
            record.payload(),
        )
            .hash(&mut hasher);
        Unreadable {
            id: format!("{} {:016x}", unreadable.id, hasher.finish()),
            ..unreadable
        }
    })
}

/// A record's key, or a header, as text. A binary one, such as Java's `long`, is hex-encoded, because
/// PostgreSQL's `text` cannot store NUL.
fn text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.to_owned(),
        _ => hex::encode(bytes),
    }
}
