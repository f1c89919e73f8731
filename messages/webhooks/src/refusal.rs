//! Why a request was not successful.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use thiserror::Error;

use crate::scheme::Scheme;

/// Value of `Retry-After` for temporary failures.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("5");

/// Why a request is refused. The text is the body of the response.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum Refusal {
    #[error("send webhooks with POST")]
    Method,
    #[error("{}", .0.requirement())]
    Headers(Scheme),
    #[error("this endpoint expects another kind of signature: create its options with WebhookOptions::{}", .0.constructor())]
    OtherScheme(Scheme),
    #[error("the body has to be a JSON object with an id of at most 255 characters")]
    NoId,
    #[error("the request's timestamp is more than five minutes from this server's time: check both clocks")]
    Time,
    #[error("no signature matches any of this server's secrets")]
    Signature,
    #[error("the request body is too large")]
    Size,
    #[error("cannot read the request body")]
    Interrupted,
    #[error("timed out reading the request body")]
    Slow,
    #[error("too many messages are queued; retry later")]
    Busy,
    #[error("the consumer of these webhooks has stopped; retry later")]
    Stopped,
    #[error("the message is not processed yet; retry later")]
    Unfinished,
    #[error("the server cannot read its secrets; retry later")]
    Secrets,
}

impl Refusal {
    fn status(self) -> StatusCode {
        match self {
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::Headers(_) | Self::OtherScheme(_) | Self::NoId | Self::Time | Self::Interrupted => {
                StatusCode::BAD_REQUEST
            }
            Self::Signature => StatusCode::UNAUTHORIZED,
            Self::Size => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Slow => StatusCode::REQUEST_TIMEOUT,
            Self::Busy | Self::Stopped | Self::Unfinished | Self::Secrets => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl From<Refusal> for Response<Full<Bytes>> {
    fn from(refusal: Refusal) -> Self {
        let mut response = Response::new(Full::from(format!("{refusal}\n")));
        *response.status_mut() = refusal.status();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        if refusal.status() == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        response
    }
}
