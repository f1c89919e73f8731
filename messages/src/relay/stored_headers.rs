//! The content type and the headers of a row of the outbox.

use std::collections::BTreeMap;

use crate::cloud_events::PACKED_HEADERS;

/// Follows a table of messages in a query, and adds the two columns if it lacks them. Their migration may be
/// deferred, and another process may apply it between any two reads.
pub(super) const HEADER_COLUMNS: &str =
    "natural left join (select null as content_type, null as headers) absent";

/// Reads the column `headers`. Another program may have written something else than a JSON object of texts.
/// That is sent as one header, so that it is not lost, and stops no other key.
pub(super) fn parse_headers(column: Option<String>) -> BTreeMap<String, String> {
    let parse = |text: String| {
        serde_json::from_str(&text).unwrap_or_else(|_| [(PACKED_HEADERS.to_owned(), text)].into())
    };
    column.map(parse).unwrap_or_default()
}
