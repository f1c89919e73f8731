//! Reads and parses the body of a request. The transport bounds its time, and the memory of all bodies
//! together.

use std::pin::pin;
use std::time::Duration;

use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, EXPECT};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use serde::Deserialize;
use tokio::time::timeout;
use tonic::body::Body;
use unanimo_transport::MAX_MESSAGE_BYTES;

use super::Problem;

/// The byte order mark, with which some Windows programs begin a file.
const BOM: char = '\u{feff}';
/// Limits for reading the body of a refused request.
const DISCARD_BYTES: u64 = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the text of a JSON body. A request without a body needs no content type.
pub(super) async fn read(headers: &HeaderMap, body: &mut Body) -> Result<String, Problem> {
    if body.size_hint().lower() > MAX_MESSAGE_BYTES as u64 {
        return Err(Problem::too_large());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(Problem::unread)?.into_data() else {
            continue;
        };
        if bytes.len() + data.len() > MAX_MESSAGE_BYTES {
            return Err(Problem::too_large());
        }
        bytes.extend_from_slice(&data);
    }
    // The body counts as an unfinished message until it is dropped.
    *body = Body::empty();
    if !bytes.is_empty() {
        check_type(headers)?;
    }
    String::from_utf8(bytes).map_err(|error| {
        Problem::malformed(format!(
            "the body is not UTF-8 ({error}); Windows PowerShell writes files in UTF-16 unless it is told -Encoding utf8"
        ))
    })
}

/// Parses a body that is one object. An empty body is an empty object.
pub(super) fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, Problem> {
    let json = match text.strip_prefix(BOM).unwrap_or(text) {
        blank if blank.trim_ascii().is_empty() => "{}",
        // serde would also read an array as a struct.
        object if object.trim_ascii_start().starts_with('{') => object,
        _ => {
            return Err(Problem::malformed(
                "the body has to be a JSON object, and does not begin with {",
            ));
        }
    };
    serde_json::from_str(json).map_err(|error| Problem::malformed(format!("the body is malformed: {error}")))
}

/// Reads the small body of a refused request. Otherwise the server resets the stream or closes the connection,
/// and a client that is still sending may report that instead of the refusal.
pub(super) async fn discard(headers: &HeaderMap, body: Body) {
    let is_small = body
        .size_hint()
        .upper()
        .is_some_and(|bytes| bytes <= DISCARD_BYTES);
    if is_small && !headers.contains_key(EXPECT) {
        let mut body = pin!(body);
        let read = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = timeout(DISCARD_TIMEOUT, read).await;
    }
}

fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    if headers
        .get(CONTENT_ENCODING)
        .is_some_and(|coding| coding != "identity")
    {
        return Err(Problem::not_json(
            "the body must not be compressed: send it without Content-Encoding",
        ));
    }
    let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let mut parts = given.unwrap_or_default().split(';').map(str::trim);
    let is_json = parts
        .next()
        .is_some_and(|kind| kind.eq_ignore_ascii_case("application/json"));
    let is_utf8 = parts
        .filter_map(|part| part.split_once('='))
        .all(|(name, value)| {
            let is = |charset| value.trim_matches('"').eq_ignore_ascii_case(charset);
            !name.eq_ignore_ascii_case("charset") || is("utf-8") || is("utf8")
        });
    if is_json && is_utf8 {
        return Ok(());
    }
    Err(Problem::not_json(&format!(
        "the content type is {}; send UTF-8 with `Content-Type: application/json`, as curl does with --json instead of -d",
        given.unwrap_or("missing")
    )))
}
