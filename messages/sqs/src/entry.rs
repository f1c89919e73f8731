//! Converts messages to SQS. CloudEvents has no binding for SQS, so the attributes are named like the headers
//! of the HTTP binding.

use std::collections::{BTreeMap, HashMap};

use aws_sdk_sqs::primitives::Blob;
use aws_sdk_sqs::types::{Message as Received, MessageAttributeValue, MessageSystemAttributeName};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use unanimo_messages::broker::{EXTENSION as PREFIX, Failure, PACKED_HEADERS};
use unanimo_messages::{Mark, Message, RawMessage, Unreadable};

const SUBJECT: &str = "ce-subject";

/// The encoding of a payload that is not plain text. The attribute is from CloudEvents 0.3, which defined it
/// for text-only transports.
const ENCODING: &str = "ce-datacontentencoding";
const BASE64: &str = "base64";
/// Placeholder for an empty payload, because SQS refuses an empty body.
const EMPTY: &str = "empty";

/// SQS's maximum number of attributes.
const MAX_ATTRIBUTES: usize = 10;

/// SQS's maximum size of a message with its attributes.
const MAX_BYTES: usize = 1024 * 1024;

/// Maximum length of an id.
const MAX_ID: usize = 128;

/// The parts of a message in SQS.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) body: String,
    pub(crate) attributes: HashMap<String, MessageAttributeValue>,
    /// SQS delivers the messages of one group in order.
    pub(crate) group: String,
    /// SQS drops another message with the same id within five minutes.
    pub(crate) deduplication_id: String,
}

impl Entry {
    pub(crate) fn of(message: &Message) -> Result<Self, Failure> {
        let mut headers = message.headers(PREFIX);
        let (encoding, body) = match std::str::from_utf8(&message.payload) {
            Ok("") => (Some(EMPTY), EMPTY.to_owned()),
            Ok(text) if is_text(text) => (None, text.to_owned()),
            _ => (Some(BASE64), STANDARD.encode(&message.payload)),
        };
        // First, because it has to get an attribute of its own.
        headers.splice(
            ..0,
            encoding.map(|encoding| (ENCODING.to_owned(), encoding.to_owned())),
        );

        let (mut bytes, mut attributes) = (body.len(), HashMap::new());
        for (name, value) in pack(headers)? {
            let attribute = MessageAttributeValue::builder();
            let (kind, attribute) = if is_text(&value) {
                ("String", attribute.string_value(&value))
            } else {
                ("Binary", attribute.binary_value(Blob::new(value.as_str())))
            };
            bytes += name.len() + kind.len() + value.len();
            let attribute = attribute.data_type(kind).build();
            attributes.insert(
                name,
                attribute.map_err(|error| Failure::Refused(error.to_string()))?,
            );
        }
        if bytes > MAX_BYTES {
            return Err(Failure::Refused(format!(
                "it has {bytes} bytes as text and attributes, and SQS accepts 1 MiB: send a smaller message"
            )));
        }
        Ok(Self {
            body,
            attributes,
            group: accepted_id(&message.key),
            deduplication_id: accepted_id(Mark::from(message).id()),
        })
    }
}

/// Moves the headers that SQS would refuse, for their names, their empty values or their number, into
/// [`PACKED_HEADERS`].
fn pack(headers: Vec<(String, String)>) -> Result<Vec<(String, String)>, Failure> {
    let (mut own, mut overflow) = (Vec::new(), BTreeMap::new());
    for (name, value) in headers {
        if name == ENCODING && !own.is_empty() {
            return Err(Failure::Refused(format!(
                "the header {ENCODING} is reserved on SQS: use another name"
            )));
        } else if is_attribute_name(&name) && !value.is_empty() {
            own.push((name, value));
        } else if name != SUBJECT {
            overflow.insert(name, value);
        }
    }
    if own.len() > MAX_ATTRIBUTES || !overflow.is_empty() {
        overflow.extend(own.split_off(own.len().min(MAX_ATTRIBUTES - 1)));
        own.push((PACKED_HEADERS.to_owned(), serde_json::json!(overflow).to_string()));
    }
    Ok(own)
}

fn is_attribute_name(name: &str) -> bool {
    let is_word = |word: &str| {
        !word.is_empty()
            && word
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let lower = name.to_ascii_lowercase();
    let is_reserved = lower.starts_with("aws.") || lower.starts_with("amazon.") || name == PACKED_HEADERS;
    name.len() <= 256 && name.split('.').all(is_word) && !is_reserved
}

/// Parses a message written by this library, or by another producer that follows CloudEvents.
pub(crate) fn read(received: Received, topic: &str) -> Result<Message, Unreadable> {
    let attributes = received.message_attributes.unwrap_or_default();
    let mut system = received.attributes.unwrap_or_default();
    let group = system.remove(&MessageSystemAttributeName::MessageGroupId);
    let mut headers: HashMap<String, String> = attributes
        .into_iter()
        .map(|(name, attribute)| (name, text(&attribute)))
        .collect();
    let encoding = headers.remove(ENCODING);
    // Our own groups may be hashes of the key. The placeholder group of keyless messages does not count as a
    // key.
    let is_key = |group: &String| *group != accepted_id(headers.get(SUBJECT).map_or("", String::as_str));
    let raw = RawMessage {
        position: received.message_id.unwrap_or_default(),
        topic: topic.to_owned(),
        key: group.filter(is_key),
        // The deduplication id may be a hash of the content, which two distinct messages can share.
        id: None,
        headers: headers.into_iter().collect(),
        payload: received.body.unwrap_or_default().into(),
    };
    match decode(encoding.as_deref(), &raw.payload) {
        Ok(payload) => RawMessage { payload, ..raw }.parse(PREFIX),
        Err(reason) => Err(raw.reject(PREFIX, reason)),
    }
}

fn decode(encoding: Option<&str>, body: &Bytes) -> Result<Bytes, String> {
    match encoding {
        None => Ok(body.clone()),
        Some(EMPTY) => Ok(Bytes::new()),
        Some(BASE64) => match STANDARD.decode(body) {
            Ok(payload) => Ok(payload.into()),
            Err(error) => Err(format!("its body is not base64: {error}")),
        },
        Some(other) => Err(format!(
            "{ENCODING} is {other}, and only {BASE64} and {EMPTY} are known"
        )),
    }
}

/// An attribute as text. A binary one that is not UTF-8 is given in Base64.
fn text(attribute: &MessageAttributeValue) -> String {
    match (&attribute.string_value, &attribute.binary_value) {
        (Some(text), _) => text.clone(),
        (None, Some(bytes)) => {
            String::from_utf8(bytes.as_ref().to_vec()).unwrap_or_else(|_| STANDARD.encode(bytes))
        }
        (None, None) => String::new(),
    }
}

/// Whether the text has only characters that SQS accepts, which are those that XML allows.
fn is_text(text: &str) -> bool {
    let is_accepted = |c: char| match c {
        '\t' | '\n' | '\r' => true,
        '\u{fffe}' | '\u{ffff}' => false,
        _ => c >= ' ',
    };
    text.chars().all(is_accepted)
}

/// The id of a group or of a message: the text itself, or its hash if it is too long or has characters that
/// SQS refuses.
fn accepted_id(text: &str) -> String {
    let fits = (1..=MAX_ID).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    if fits { text.to_owned() } else { hash(text) }
}

fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn message(key: &str, payload: &'static [u8]) -> Message {
        Message {
            id: "019b4a51-2c00-7000-8000-000000000001".to_owned(),
            source: "shop".to_owned(),
            topic: "orders".to_owned(),
            key: key.to_owned(),
            kind: "OrderPlaced".to_owned(),
            time: SystemTime::UNIX_EPOCH,
            trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
            transaction: Some("t1".to_owned()),
            payload: Bytes::from_static(payload),
            ..Message::default()
        }
    }

    fn received(entry: Entry) -> Received {
        Received::builder()
            .message_id("m1")
            .body(entry.body)
            .set_message_attributes(Some(entry.attributes))
            .attributes(MessageSystemAttributeName::MessageGroupId, entry.group)
            .build()
    }

    #[test]
    fn any_message_round_trips() {
        let cases: [(&str, &'static [u8], &str); 5] = [
            ("42", "Zoë\r\n".as_bytes(), "Zoë\r\n"),
            ("Zoë's order, 100%", b"\0\xff", "AP8="),
            ("\u{1}\0", b"\0", "AA=="),
            ("42", b"", "empty"),
            ("42", b"empty", "empty"),
        ];
        for (key, payload, body) in cases {
            let sent = message(key, payload);
            let entry = Entry::of(&sent).unwrap();
            assert_eq!(entry.body, body);
            assert!(entry.attributes.len() <= 10, "SQS accepts at most 10 attributes");
            assert_eq!(read(received(entry), "orders").unwrap(), sent);
        }
    }

    #[test]
    fn headers_that_sqs_would_refuse_share_an_attribute() {
        let many: Vec<String> = (0..20).map(|n| format!("h{n}")).collect();
        let many = many.iter().map(|name| (name.as_str(), "1")).collect();
        for headers in [
            many,
            vec![
                ("aws.a", "1"),
                ("a..b", "1"),
                ("a!", "\0"),
                ("empty", ""),
                (PACKED_HEADERS, "1"),
            ],
        ] {
            let sent = Message {
                headers: headers
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
                ..message("42", b"\0")
            };
            let entry = Entry::of(&sent).unwrap();
            assert_eq!(entry.attributes.len(), MAX_ATTRIBUTES);
            assert_eq!(read(received(entry), "orders").unwrap(), sent);
        }
    }

    #[test]
    fn ids_have_the_characters_and_the_length_that_sqs_accepts() {
        let (longest, too_long) = ("x".repeat(128), "x".repeat(129));
        for (key, is_kept) in [
            ("order/42~!", true),
            (longest.as_str(), true),
            ("order 42", false),
            ("Zoë", false),
            ("", false),
            (too_long.as_str(), false),
        ] {
            let entry = Entry::of(&message(key, b"{}")).unwrap();
            assert_eq!(entry.group == key, is_kept, "{key}");
            assert!((1..=128).contains(&entry.group.len()) && entry.group.is_ascii());
        }

        let id = |id: &str, source: &str| {
            let (id, source) = (id.to_owned(), source.to_owned());
            let message = Message {
                id,
                source,
                ..message("42", b"{}")
            };
            Entry::of(&message).unwrap().deduplication_id
        };
        let uuid = "019b4a51-2c00-7000-8000-000000000001";
        assert_ne!(id(uuid, "shop"), id(uuid, "warehouse"));
        assert_ne!(id("7", "shop"), id("7", "warehouse"));
        assert_eq!(id(&"7".repeat(1000), "shop").len(), "sha256:".len() + 64);
    }

    #[test]
    fn a_message_of_another_producer_has_its_group_as_key() {
        let entry = Entry::of(&message("42", b"{}")).unwrap();
        let mut foreign = received(entry);
        let attributes = foreign.message_attributes.as_mut().unwrap();
        attributes.remove(SUBJECT);
        assert_eq!(read(foreign.clone(), "orders").unwrap().key, "42");

        let encoding = MessageAttributeValue::builder()
            .data_type("String")
            .string_value(BASE64);
        let attributes = foreign.message_attributes.as_mut().unwrap();
        attributes.insert(ENCODING.to_owned(), encoding.build().unwrap());
        let unreadable = read(foreign, "orders").unwrap_err();
        assert!(unreadable.reason.contains("not base64"), "{unreadable}");
        assert_eq!((&*unreadable.id, &*unreadable.payload), ("m1", &b"{}"[..]));
    }

    #[test]
    fn the_limit_applies_to_the_encoded_size() {
        let payload = |byte: u8, bytes| Message {
            payload: vec![byte; bytes].into(),
            ..message("42", b"")
        };
        assert!(Entry::of(&payload(b'x', 1024 * 1000)).is_ok());
        for too_large in [payload(b'x', 1024 * 1024), payload(0, 1024 * 800)] {
            let failure = Entry::of(&too_large).unwrap_err();
            assert!(matches!(failure, Failure::Refused(reason) if reason.contains("1 MiB")));
        }
    }

    #[test]
    fn a_message_with_an_empty_key_has_its_id_as_key() {
        let sent = message("", b"{}");
        let entry = Entry::of(&sent).unwrap();
        assert_eq!(read(received(entry), "orders").unwrap().key, sent.id);
    }
}
