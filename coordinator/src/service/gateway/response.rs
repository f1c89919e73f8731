//! The responses of the gateway, with the headers that all of them have.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, StatusCode};
use http_body_util::Full;
use serde::Serialize;
use tonic::body::Body;

pub(super) type Response = http::Response<Body>;

/// A response with one line of JSON.
pub(super) fn json_response(status: StatusCode, kind: &'static str, value: &impl Serialize) -> Response {
    let mut json = serde_json::to_vec(value)
        .unwrap_or_else(|error| unreachable!("the gateway's types have only names as keys: {error}"));
    json.push(b'\n');
    response(status, kind, json)
}

pub(super) fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
