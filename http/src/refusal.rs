//! Errors that the layer returns instead of a response of the handler.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LINK, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use thiserror::Error;
use unanimo_values::KeyError;

use crate::identity::MAX_KEY;

/// An error of the layer. Its text goes to the client, and includes the remedy. If a request may have taken
/// effect, the remedy is never another key, which would repeat the effect.
#[derive(Debug, Error)]
pub(crate) enum Refusal {
    #[error(
        "send the header Idempotency-Key, with a new key for each operation and the same key for its retries"
    )]
    NoKey,
    #[error(
        "send one Idempotency-Key of 1 to {MAX_KEY} printable ASCII characters, such as 8e03978e-40d5-43e8-bc93-6e3a0b3b8c0f"
    )]
    Malformed,
    #[error(transparent)]
    Length(#[from] KeyError),
    #[error("the caller is unknown, and idempotency keys belong to callers: authenticate first")]
    UnknownCaller,
    #[error("the content exceeds {limit} bytes")]
    TooLarge { limit: usize },
    #[error("the request body could not be read")]
    Interrupted,
    #[error(
        "the key was used for another request, which may have taken effect: repeat that request unchanged to get its response"
    )]
    OtherRequest,
    #[error(
        "the request violates a constraint of the database, and its changes there were rolled back: a retry gets the same response"
    )]
    Constraint,
    #[error("a duplicate request is in progress: retry later with the same key")]
    InProgress,
    #[error("too many requests are in progress: retry later with the same key")]
    Busy,
    #[error("the response is unknown: retry later with the same key")]
    Unavailable,
    #[error("the request timed out and was rolled back: retry later with the same key")]
    TimedOut,
    #[error("the request failed and was rolled back: retry with the same key")]
    Failed,
    #[error(
        "the response is lost, and the request may have succeeded: look up its outcome, or ask the operator of the service"
    )]
    LostResponse,
    #[error(
        "the response exceeds {limit} bytes, so the request was rolled back: a retry would fail in the same way"
    )]
    LongResponse { limit: usize },
    #[error(
        "the response is too large for the service's database, so the request was rolled back: a retry would fail in the same way"
    )]
    UnstorableResponse,
}

/// The content of an error (RFC 9457).
#[derive(Serialize)]
struct Problem<'a> {
    r#type: &'a str,
    title: &'a str,
    status: u16,
    detail: String,
}

impl Refusal {
    /// The status, and a title that is equal for all refusals of this kind.
    fn kind(&self) -> (StatusCode, &'static str) {
        match self {
            Self::NoKey => (StatusCode::BAD_REQUEST, "Idempotency-Key is missing"),
            Self::Malformed | Self::Length(_) => (StatusCode::BAD_REQUEST, "Idempotency-Key is malformed"),
            Self::Interrupted => (StatusCode::BAD_REQUEST, "The request is incomplete"),
            Self::UnknownCaller => (StatusCode::FORBIDDEN, "The caller is unknown"),
            Self::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "The request is too large"),
            Self::OtherRequest => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "Idempotency-Key is already used",
            ),
            // Not 409, which clients of the draft take for a request in progress, and retry.
            Self::Constraint => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "The request violates a constraint",
            ),
            Self::InProgress => (
                StatusCode::CONFLICT,
                "A request with this Idempotency-Key is in progress",
            ),
            Self::Busy | Self::Unavailable | Self::TimedOut => {
                (StatusCode::SERVICE_UNAVAILABLE, "The request is not completed")
            }
            Self::Failed => (StatusCode::INTERNAL_SERVER_ERROR, "The request has failed"),
            Self::LostResponse => (StatusCode::INTERNAL_SERVER_ERROR, "The response is lost"),
            Self::LongResponse { .. } | Self::UnstorableResponse => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "The response is too large to be repeated",
            ),
        }
    }

    /// The response, which links to the documentation at this URL.
    pub(crate) fn into_response(self, documentation: &str) -> Response<Bytes> {
        let (status, title) = self.kind();
        let problem = Problem {
            r#type: documentation,
            title,
            status: status.as_u16(),
            detail: self.to_string(),
        };
        let content = serde_json::to_vec(&problem).unwrap_or_default();
        let mut response = Response::new(Bytes::from(content));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Ok(link) = HeaderValue::try_from(format!("<{documentation}>; rel=\"describedby\"")) {
            headers.insert(LINK, link);
        }
        if [StatusCode::CONFLICT, StatusCode::SERVICE_UNAVAILABLE].contains(&status) {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
