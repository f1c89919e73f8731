//! The refusal of an application's call, as a gRPC status or as `application/problem+json` (RFC 9457).

use std::any::Any;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use serde::Serialize;
use tonic::Status;
use unanimo_proto::{BadContext, ErrorReason, reason_of};

use crate::{Bytes, Cause, JoinError};

#[derive(Serialize)]
pub(super) struct Problem {
    #[serde(skip)]
    code: StatusCode,
    status: u16,
    title: &'static str,
    cause: &'static str,
    effect: Effect,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<serde_json::Value>,
}

/// What has happened to the transaction.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Effect {
    /// The step that failed has changed nothing.
    None,
    /// The transaction can only be aborted.
    Abort,
    /// A nested call has failed. The reply's reports say what it has left behind.
    Unknown,
}

impl Problem {
    fn new(code: StatusCode, cause: Cause, effect: Effect, detail: String) -> Self {
        Self {
            code,
            status: code.as_u16(),
            title: code.canonical_reason().unwrap_or_default(),
            cause: cause.name(),
            effect,
            detail,
            reason: None,
            refusal: None,
        }
    }

    /// The problem of a request whose context is missing or invalid.
    pub(super) fn of_request(error: &Status) -> Self {
        let reason = reason_of(error);
        let code = match reason {
            Some(ErrorReason::WrongCluster) => StatusCode::CONFLICT,
            _ => StatusCode::BAD_REQUEST,
        };
        Self {
            reason: reason.map(ErrorReason::as_str),
            ..Self::new(code, Cause::Failed, Effect::None, error.message().to_owned())
        }
    }

    fn of(error: &JoinError) -> Self {
        let reason = error.reason();
        let code = match (error, reason.cause()) {
            (JoinError::BadContext(bad @ BadContext::Expired { .. }), cause) => {
                let cause = cause.name();
                return Self {
                    cause,
                    ..Self::of_request(&bad.clone().into())
                };
            }
            (JoinError::BadContext(bad), _) => return Self::of_request(&bad.clone().into()),
            (JoinError::TooLarge { .. }, _) => StatusCode::PAYLOAD_TOO_LARGE,
            (_, Cause::Busy) => StatusCode::SERVICE_UNAVAILABLE,
            (_, Cause::Failed | Cause::NotUnderstood) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };
        let effect = match error {
            JoinError::NestedCall { .. } => Effect::Unknown,
            _ if error.changed_nothing() => Effect::None,
            _ => Effect::Abort,
        };
        Self {
            refusal: reason.value().and_then(|value| value.parse().ok()),
            ..Self::new(code, reason.cause(), effect, error.to_string())
        }
    }

    #[cfg(feature = "axum")]
    pub(super) fn into_http<B: Default + 'static>(self) -> Response<B> {
        let mut reply = Response::new(B::default());
        self.write_to(&mut reply);
        reply
    }

    fn write_to<B: 'static>(self, reply: &mut Response<B>) {
        *reply.status_mut() = self.code;
        reply.headers_mut().remove(CONTENT_TYPE);
        let json = serde_json::to_string(&self).unwrap_or_default();
        if set_body(reply.body_mut(), json) {
            let problem = HeaderValue::from_static("application/problem+json");
            reply.headers_mut().insert(CONTENT_TYPE, problem);
        }
    }
}

/// The reply of the layer itself.
///
/// gRPC reports errors in the headers of a `200 OK`, which any other caller would read as success. Such a
/// caller gets an HTTP error, and the same headers in case the reply cannot have a body.
pub(super) fn refuse_call<B: Default + 'static>(is_grpc: bool, error: JoinError) -> Response<B> {
    let problem = Problem::of(&error);
    let mut reply = Status::from(error).into_http();
    if !is_grpc {
        problem.write_to(&mut reply);
    }
    reply
}

/// Returns false for an unknown type of body. The layer keeps the type of its service, and no trait makes the
/// bodies of axum, tonic and hyper from a text.
fn set_body(body: &mut dyn Any, text: String) -> bool {
    if let Some(body) = body.downcast_mut::<axum_core::body::Body>() {
        *body = text.into();
    } else if let Some(body) = body.downcast_mut::<tonic::body::Body>() {
        *body = tonic::body::Body::new(text);
    } else if let Some(body) = body.downcast_mut::<Full<Bytes>>() {
        *body = text.into();
    } else if let Some(body) = body.downcast_mut::<String>() {
        *body = text;
    } else {
        return false;
    }
    true
}

#[cfg(feature = "axum")]
impl axum_core::response::IntoResponse for JoinError {
    fn into_response(self) -> axum_core::response::Response {
        Problem::of(&self).into_http()
    }
}
