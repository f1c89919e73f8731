//! Reads and parses the body of a request. The transport bounds its time, and the memory of all bodies
//! together.
//!
//! The workers of the runtime also send Raft's heartbeats, and a small machine has only one. So a large body
//! is parsed on another thread. Its text is dropped before the request waits for anything else.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, EXPECT};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use unanimo_transport::MAX_MESSAGE_BYTES;

use super::Problem;

/// The byte order mark, with which some Windows programs begin a file.
const BOM: char = '\u{feff}';
/// Limits for reading the body of a refused request.
const DISCARD_BYTES: u64 = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// A body up to this size is parsed on the worker, in less than a millisecond.
const SMALL_BYTES: usize = 16 * 1024;

/// Parses as many large bodies at a time as the runtime has workers.
pub(super) struct BodyParser(Arc<Semaphore>);

impl BodyParser {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(
            Handle::current().metrics().num_workers(),
        )))
    }

    /// Reads a body, and returns what `parse` makes of its text.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        headers: &HeaderMap,
        body: &mut Body,
        parse: impl FnOnce(&str) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let bytes = receive(headers, body).await?;
        // The body counts as an unfinished message until it is dropped, which bounds the queue.
        let counted = std::mem::replace(body, Body::empty());
        if bytes.len() <= SMALL_BYTES {
            return parse(text(&bytes)?);
        }
        let turn = Arc::clone(&self.0).acquire_owned().await;
        let parsing = spawn_blocking(move || {
            // The thread goes on if the caller leaves.
            let _held = (turn, counted);
            parse(text(&bytes)?)
        });
        let failed = |error| Status::internal(format!("the body was not parsed: {error}"));
        parsing.await.map_err(failed)?
    }
}

/// Reads a JSON body. A request without a body needs no content type.
async fn receive(headers: &HeaderMap, body: &mut Body) -> Result<Vec<u8>, Problem> {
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
    if !bytes.is_empty() {
        check_type(headers)?;
    }
    Ok(bytes)
}

fn text(bytes: &[u8]) -> Result<&str, Problem> {
    str::from_utf8(bytes).map_err(|error| {
        Problem::malformed(format!(
            "the body is not UTF-8 ({error}); Windows PowerShell writes files in UTF-16 unless it is told -Encoding utf8"
        ))
    })
}

/// Parses a body that is one object. An empty body is an empty object.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Problem> {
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
