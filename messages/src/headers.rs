//! Converts a message to headers and back: the attributes of CloudEvents 1.0 in binary mode, `traceparent` and `unanimo-transaction`.

use std::time::SystemTime;

use bytes::Bytes;
use prost_types::Timestamp;

use crate::message::Message;

/// The version of CloudEvents.
const VERSION: &str = "1.0";
/// The header of W3C Trace Context.
const TRACE_PARENT: &str = "traceparent";
const TRANSACTION: &str = "unanimo-transaction";

impl Message {
    /// The headers of this message at a broker. `prefix` is the prefix of attribute names in the broker's CloudEvents binding, such as
    /// `ce-`.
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
        let ours = [
            (TRACE_PARENT, &self.trace_parent),
            (TRANSACTION, &self.transaction),
        ];
        let ours = ours
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)));
        attributes.into_iter().chain(ours).collect()
    }

    /// Reads a message from its headers, which `header` looks up by name. A message without a subject gets its id as key, because its
    /// order is undefined.
    ///
    /// # Errors
    ///
    /// A header is missing or invalid. The text names it.
    pub fn from_headers(
        prefix: &str,
        topic: &str,
        payload: Bytes,
        header: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let attribute = |name: &str| header(&format!("{prefix}{name}")).filter(|value| !value.is_empty());
        let required =
            |name: &str| attribute(name).ok_or_else(|| format!("the header {prefix}{name} is missing"));
        if let Some(version) = attribute("specversion").filter(|version| version != VERSION) {
            return Err(format!(
                "{prefix}specversion is {version}, and only {VERSION} is supported"
            ));
        }
        let id = required("id")?;
        let time = match attribute("time") {
            // The default is a constant, not the delivery time: the inbox looks up the mark under the message's day, so all deliveries must
            // agree on that day.
            None => SystemTime::UNIX_EPOCH,
            Some(time) => time
                .parse::<Timestamp>()
                .and_then(SystemTime::try_from)
                .map_err(|_| {
                    format!("{prefix}time is {time}, which is not a time such as 2026-01-31T12:00:00Z")
                })?,
        };
        Ok(Self {
            source: required("source")?,
            topic: topic.to_owned(),
            key: attribute("subject").unwrap_or_else(|| id.clone()),
            kind: required("type")?,
            time,
            trace_parent: header(TRACE_PARENT),
            transaction: header(TRANSACTION),
            payload,
            id,
            offset: None,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::HashMap;
    use std::time::Duration;

    use super::*;

    fn message() -> Message {
        Message {
            id: "7".to_owned(),
            source: "shop".to_owned(),
            topic: "orders".to_owned(),
            key: "42".to_owned(),
            kind: "OrderPlaced".to_owned(),
            time: SystemTime::UNIX_EPOCH + Duration::from_micros(1_700_000_000_000_001),
            trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
            transaction: None,
            payload: Bytes::from_static(b"{}"),
            offset: None,
        }
    }

    fn read(headers: &HashMap<String, String>) -> Result<Message, String> {
        Message::from_headers("ce-", "orders", Bytes::from_static(b"{}"), |name| {
            headers.get(name).cloned()
        })
    }

    #[test]
    fn headers_round_trip() {
        let headers: HashMap<_, _> = message().headers("ce-").into_iter().collect();
        assert_eq!(headers["ce-specversion"], "1.0");
        assert_eq!(headers["ce-time"], "2023-11-14T22:13:20.000001Z");
        assert_eq!(headers.len(), 7);
        assert_eq!(read(&headers).unwrap(), message());
    }

    #[test]
    fn only_mandatory_cloudevents_headers_are_required() {
        let all: HashMap<_, _> = message().headers("ce-").into_iter().collect();
        for (name, is_required) in [
            ("ce-id", true),
            ("ce-source", true),
            ("ce-type", true),
            ("ce-subject", false),
            ("ce-time", false),
            ("traceparent", false),
        ] {
            let mut headers = all.clone();
            headers.remove(name);
            match read(&headers) {
                Ok(_) => assert!(!is_required, "{name}"),
                Err(error) => assert_eq!(
                    (is_required, error),
                    (true, format!("the header {name} is missing"))
                ),
            }
        }
        let mut headers = all.clone();
        headers.remove("ce-subject");
        assert_eq!(
            read(&headers).unwrap().key,
            "7",
            "a message without a subject must get its own key"
        );
        headers.remove("ce-time");
        assert_eq!(
            read(&headers),
            read(&headers),
            "parsing must be deterministic without ce-time"
        );
        for (name, value) in [("ce-time", "yesterday"), ("ce-specversion", "2.0")] {
            let mut headers = all.clone();
            headers.insert(name.to_owned(), value.to_owned());
            let error = read(&headers).unwrap_err();
            assert!(error.contains(name) && error.contains(value), "{error}");
        }
    }
}
