//! Converts messages to and from NATS headers, using the CloudEvents NATS binding.

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::{HeaderMap, HeaderName};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use unanimo_messages::broker::{EXTENSION as PREFIX, Failure, TRACE_PARENT, TRANSACTION};
use unanimo_messages::{Mark, Message, RawMessage, Unreadable};

/// Begins the headers that NATS itself reads or writes.
const RESERVED: &str = "nats-";

/// The ASCII characters that have to be encoded in a header. Characters outside ASCII are always encoded.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// The headers of a message, with the id by which the stream deduplicates messages.
pub(crate) fn write(message: &Message) -> Result<HeaderMap, Failure> {
    let encode = |value: &str| utf8_percent_encode(value, ENCODED).to_string();
    let mut headers = HeaderMap::new();
    // The mark adds the source to an id that is not globally unique. Otherwise the stream would drop another
    // source's message with the same id as a duplicate.
    headers.insert(NATS_MESSAGE_ID, encode(Mark::from(message).id()));
    for (name, value) in message.headers(PREFIX) {
        let lower = name.to_ascii_lowercase();
        let value = if is_encoded(&lower) { encode(&value) } else { value };
        let is_valid = !name.is_empty() && !lower.starts_with(RESERVED) && !value.contains(['\r', '\n']);
        let Some(name) = name.parse::<HeaderName>().ok().filter(|_| is_valid) else {
            return Err(Failure::Refused(format!(
                "NATS cannot carry its header {name:?}: use a name in ASCII, without spaces, colons and the prefix Nats-, and a value \
                 without line breaks"
            )));
        };
        headers.append(name, value);
    }
    Ok(headers)
}

/// Whether the value of the header with this lower-case name is percent-encoded. Others, such as the content
/// type, travel as they are.
fn is_encoded(name: &str) -> bool {
    name.starts_with(PREFIX) || matches!(name, TRACE_PARENT | TRANSACTION)
}

/// Parses a message. `position` is used only if the message is unreadable.
pub(crate) fn read(message: async_nats::Message, position: String) -> Result<Message, Unreadable> {
    let mut raw = RawMessage {
        position,
        topic: message.subject.to_string(),
        payload: message.payload,
        ..RawMessage::default()
    };
    let mut undecodable = None;
    for (name, values) in message.headers.iter().flat_map(HeaderMap::iter) {
        let Some(value) = values.first() else { continue };
        let (name, mut value) = (name.to_string().to_ascii_lowercase(), value.as_str().to_owned());
        if is_encoded(&name) {
            match decode(&value) {
                Some(decoded) => value = decoded,
                None => undecodable = Some(name.clone()),
            }
        }
        if name == "nats-msg-id" {
            raw.id = Some(value);
        } else if !name.starts_with(RESERVED) {
            raw.headers.push((name, value));
        }
    }
    match undecodable {
        None => raw.parse(PREFIX),
        Some(name) => Err(raw.reject(PREFIX, format!("the header {name} is not UTF-8"))),
    }
}

/// Decodes a header value. Also accepts a quoted value, because earlier versions of the binding quote instead
/// of percent-encoding.
fn decode(value: &str) -> Option<String> {
    let quoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
    let value = match quoted {
        None => value.to_owned(),
        Some(value) => {
            let (mut plain, mut is_escaped) = (String::new(), false);
            for c in value.chars() {
                is_escaped = c == '\\' && !is_escaped;
                if !is_escaped {
                    plain.push(c);
                }
            }
            plain
        }
    };
    let decoded = percent_decode_str(&value).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use bytes::Bytes;

    use super::*;

    fn message() -> Message {
        Message {
            id: "7".to_owned(),
            source: "shop".to_owned(),
            topic: "orders".to_owned(),
            key: "Euro € 100% \"\n".to_owned(),
            kind: "OrderPlaced".to_owned(),
            time: SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000),
            trace_parent: None,
            transaction: Some("t1".to_owned()),
            payload: Bytes::from_static(b"{}"),
            ..Message::default()
        }
    }

    fn received(headers: HeaderMap) -> async_nats::Message {
        async_nats::Message {
            subject: "orders".into(),
            reply: None,
            payload: Bytes::from_static(b"{}"),
            headers: Some(headers),
            status: None,
            description: None,
            length: 0,
        }
    }

    #[test]
    fn any_text_survives_as_a_header() {
        let headers = write(&message()).unwrap();
        let subject = headers.get("ce-subject").unwrap().as_str();
        assert_eq!(subject, "Euro%20%E2%82%AC%20100%25%20%22%0A");
        assert_eq!(read(received(headers), String::new()).unwrap(), message());
    }

    #[test]
    fn the_deduplication_id_includes_the_source() {
        let id = |source: &str| {
            let source = source.to_owned();
            let headers = write(&Message { source, ..message() }).unwrap();
            headers.get(NATS_MESSAGE_ID).cloned().unwrap()
        };
        assert_ne!(id("shop"), id("warehouse"));
    }

    #[test]
    fn headers_of_other_producers_are_read() {
        let mut headers = HeaderMap::new();
        for (name, values) in write(&message()).unwrap().iter() {
            let name = name.to_string().replace("ce-type", "CE-Type");
            headers.insert(name, values[0].clone());
        }
        headers.insert("ce-subject", r#""a \"b\" \\ c""#);
        let read_as = |headers| read(received(headers), "ORDERS 1".to_owned());
        assert_eq!(read_as(headers.clone()).unwrap().key, r#"a "b" \ c"#);
        headers.insert("ce-subject", "%C0%A0");
        let unreadable = read_as(headers).unwrap_err();
        assert_eq!(unreadable.reason, "the header ce-subject is not UTF-8");
        assert_eq!((&*unreadable.id, &*unreadable.topic), ("ORDERS 1", "orders"));
    }
}
