//! The headers of a message at a broker: the attributes of CloudEvents 1.0 in binary mode, `traceparent` and
//! `unanimo-transaction`.

// Only the module `broker` exports the names.
#![cfg_attr(not(feature = "broker"), allow(unreachable_pub))]

use prost_types::Timestamp;

use crate::message::Message;

/// The version of CloudEvents.
pub(crate) const VERSION: &str = "1.0";
/// Begins the name of an attribute in [`Message::headers`](Message#structfield.headers).
pub const EXTENSION: &str = "ce-";
/// The header with the media type of the payload.
pub const CONTENT_TYPE: &str = "content-type";
/// The header of W3C Trace Context.
pub const TRACE_PARENT: &str = "traceparent";
/// The header with the distributed transaction that sent the message.
pub const TRANSACTION: &str = "unanimo-transaction";
/// The header that carries other headers, as a JSON object: those for which SQS has no room, and the outbox's
/// column `headers`, which Debezium's router cannot split. [`RawMessage::parse`](crate::RawMessage::parse)
/// unpacks it.
pub const PACKED_HEADERS: &str = "unanimo-headers";

/// Whether a header affects how a message is read or traced, so that an adapter rejects the message if the
/// value is not text. `prefix` begins the names of attributes in the broker's CloudEvents binding.
#[cfg(feature = "broker")]
pub fn is_interpreted(name: &str, prefix: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(&prefix.to_ascii_lowercase())
        || [CONTENT_TYPE, TRACE_PARENT, "tracestate", TRANSACTION].contains(&&*name)
}

impl Message {
    /// All headers of this message at a broker. `prefix` begins the names of attributes in the broker's
    /// CloudEvents binding, such as `ce-`. The content type is the header `content-type`, which an adapter
    /// moves if its broker has a field for it.
    pub fn headers(&self, prefix: &str) -> Vec<(String, String)> {
        let time = Timestamp::from(self.time).to_string();
        let attributes: [(&str, &str); 6] = [
            ("specversion", VERSION),
            ("id", &self.id),
            ("source", &self.source),
            ("type", &self.kind),
            ("subject", &self.key),
            ("time", &time),
        ];
        let attributes = attributes.map(|(name, value)| (format!("{prefix}{name}"), value.to_owned()));
        let optional = [
            (TRACE_PARENT, &self.trace_parent),
            (TRANSACTION, &self.transaction),
            (CONTENT_TYPE, &self.content_type),
        ];
        let optional = optional
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)));
        let further = self
            .headers
            .iter()
            .map(|(name, value)| match name.strip_prefix(EXTENSION) {
                Some(attribute) => (format!("{prefix}{attribute}"), value.clone()),
                None => (name.clone(), value.clone()),
            });
        attributes.into_iter().chain(optional).chain(further).collect()
    }
}
