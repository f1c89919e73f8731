//! Converts messages to and from Kafka records, using the CloudEvents Kafka binding.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use krafka::{ConsumerRecord, Record};
use unanimo_messages::{Bytes, Message, RawMessage, Unreadable};

const PREFIX: &str = "ce_";

/// A hash of a record's timestamp and content, equal in all its deliveries.
pub(crate) type Fingerprint = u64;

/// The record of a message. Its key selects the partition, so messages with the same key stay in order.
///
/// The record's timestamp is the time of publishing, not that of the message, which may have waited in the outbox for days: Kafka deletes
/// records by their timestamp.
pub(crate) fn write(message: &Message) -> Record {
    let record = Record::new(&message.topic, message.payload.clone()).key(message.key.clone());
    let headers = message.headers(PREFIX).into_iter();
    headers.fold(record, |record, (name, value)| record.header(name, value))
}

/// Parses a record written by this library, or by another producer that follows CloudEvents.
pub(crate) fn read(record: &ConsumerRecord) -> Result<Message, Unreadable> {
    let text = |value: &Option<Bytes>| value.as_deref().map(key_text).unwrap_or_default();
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| (key_text(name.as_ref()), text(value)));
    RawMessage {
        // The id includes the fingerprint, or a new record at a reused offset would count as a duplicate of an earlier dead letter. The
        // hash may change between Rust releases, which at worst stores a redelivered record as a second dead letter.
        position: format!(
            "{}/{}/{} {:016x}",
            record.topic,
            record.partition,
            record.offset,
            fingerprint(record)
        ),
        topic: record.topic.to_string(),
        key: record.key.as_deref().map(key_text),
        id: None,
        headers: headers.collect(),
        payload: record.value.clone().unwrap_or_default(),
    }
    .parse(PREFIX)
}

/// A record's key, or a header, as text. A binary one, such as Java's `long`, is hex-encoded, because PostgreSQL's `text` cannot store NUL.
fn key_text(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains('\0') => text.to_owned(),
        _ => hex::encode(key),
    }
}

/// Hashes the content as well as the timestamp, because producers may give different records the same timestamp.
pub(crate) fn fingerprint(record: &ConsumerRecord) -> Fingerprint {
    let mut hasher = DefaultHasher::new();
    (record.timestamp, &record.key, &record.headers, &record.value).hash(&mut hasher);
    hasher.finish()
}
