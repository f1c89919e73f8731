//! Converts messages to and from those of Pub/Sub, using its CloudEvents binding: the headers are attributes,
//! the payload is the data, and the key is also the ordering key.

use google_cloud_pubsub::model::Message as PubSubMessage;
use unanimo_messages::broker::EXTENSION as PREFIX;
use unanimo_messages::{Message, RawMessage, Unreadable};

/// Begins the names of the attributes that Pub/Sub and its clients add, such as `googclient_schemaname`.
const RESERVED: &str = "goog";

pub(crate) fn encode(message: &Message) -> PubSubMessage {
    PubSubMessage::new()
        .set_attributes(message.headers(PREFIX))
        .set_ordering_key(&message.key)
        .set_data(message.payload.clone())
}

/// Reads a delivery. Pub/Sub has no field for a producer's id, so a plain message has the id that Pub/Sub
/// gave it.
pub(crate) fn decode(received: PubSubMessage, topic: &str) -> Result<Message, Unreadable> {
    let attributes = received.attributes.into_iter();
    let mut headers: Vec<_> = attributes
        .filter(|(name, _)| !name.starts_with(RESERVED))
        .collect();
    // Of two names that differ only in case, the same one has to count in each delivery.
    headers.sort();
    let raw = RawMessage {
        position: received.message_id.clone(),
        topic: topic.to_owned(),
        key: Some(received.ordering_key).filter(|key| !key.is_empty()),
        id: Some(received.message_id),
        headers,
        payload: received.data,
    };
    raw.parse(PREFIX)
}
