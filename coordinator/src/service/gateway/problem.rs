//! Errors as `application/problem+json` (RFC 9457).
//!
//! The status code alone tells a client what to do: after 429 and 503 it repeats the request, and after any
//! other error it does not. So every error that may pass, or that leaves the outcome unknown, has one of those
//! two codes.

use std::time::Duration;

use http::header::{ALLOW, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use tonic::{Code, Status};
use unanimo_core::abbreviate;
use unanimo_proto::{ErrorReason, definite, describe, is_tls_required, reason_of, retry_after};
use unanimo_transport::MAX_MESSAGE_BYTES;

use super::answer::Abort;
use super::response::{Response, json_response};
use crate::metrics;

/// Limit of a detail in characters, because it may quote the request.
const MAX_DETAIL: usize = 2000;
/// Retry hint for errors that have none.
const DEFAULT_RETRY: Duration = Duration::from_millis(100);
const TLS_REQUIRED: &str = "TLS_REQUIRED";

/// A request that is answered with an error.
pub(super) struct Problem(Box<Parts>);

struct Parts {
    status: StatusCode,
    reason: &'static str,
    effect: Effect,
    detail: String,
    retry_after: Duration,
    /// The allowed methods, if the request had another.
    allow: Option<String>,
    last_attempt: Option<Abort>,
    /// The reason for the metrics, unless the service has counted the refusal.
    uncounted: Option<ErrorReason>,
}

/// What the caller may conclude.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Effect {
    /// This copy of the request has committed nothing, and never will.
    None,
    /// Something may have committed under the key or the id.
    Unknown,
}

#[derive(Serialize)]
struct ProblemBody<'a> {
    status: u16,
    title: &'a str,
    reason: &'a str,
    effect: Effect,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_attempt: Option<&'a Abort>,
}

impl Problem {
    fn new(status: StatusCode, reason: &'static str, effect: Effect, detail: &str) -> Self {
        Self(Box::new(Parts {
            status,
            reason,
            effect,
            detail: abbreviate(detail, MAX_DETAIL),
            retry_after: DEFAULT_RETRY,
            allow: None,
            last_attempt: None,
            uncounted: None,
        }))
    }

    /// A request that the gateway refuses for its content.
    fn bad_request(status: StatusCode, reason: &'static str, detail: &str) -> Self {
        let mut problem = Self::new(status, reason, Effect::None, detail);
        problem.0.uncounted = Some(ErrorReason::Malformed);
        problem
    }

    pub(super) fn malformed(detail: impl ToString) -> Self {
        let reason = ErrorReason::Malformed.as_str();
        Self::bad_request(StatusCode::BAD_REQUEST, reason, &detail.to_string())
    }

    pub(super) fn too_large() -> Self {
        let detail = format!(
            "the request has more than {MAX_MESSAGE_BYTES} bytes; store large data and send a reference"
        );
        Self::bad_request(StatusCode::PAYLOAD_TOO_LARGE, "TOO_LARGE", &detail)
    }

    pub(super) fn not_json(detail: &str) -> Self {
        Self::bad_request(StatusCode::UNSUPPORTED_MEDIA_TYPE, "NOT_JSON", detail)
    }

    pub(super) fn unknown_path(routes: &str) -> Self {
        let detail = format!("no such path; this node serves: {routes}");
        Self::new(StatusCode::NOT_FOUND, "UNKNOWN_PATH", Effect::None, &detail)
    }

    pub(super) fn unknown_method(allow: String) -> Self {
        let detail = format!("this path takes only {allow}");
        let mut problem = Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "UNKNOWN_METHOD",
            Effect::None,
            &detail,
        );
        problem.0.allow = Some(allow);
        problem
    }

    /// The body has not arrived: it was too slow, it broke off, or the node has no memory for it.
    pub(super) fn unread(error: Status) -> Self {
        if let reason @ Some(_) = reason_of(&error) {
            let mut problem = Self::from(error);
            problem.0.uncounted = reason;
            return problem;
        }
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "INCOMPLETE",
            Effect::None,
            error.message(),
        )
    }

    /// Not `MALFORMED`, which would tell the caller that nothing has happened.
    pub(super) fn unreadable_reply(error: impl std::fmt::Display) -> Self {
        Status::internal(format!("the leader's reply is malformed: {error}")).into()
    }

    /// The time is up, and the cause of the last abort may still pass.
    pub(super) fn out_of_time(last_attempt: Abort) -> Self {
        let detail = format!(
            "nothing has committed yet; repeat the request. The last attempt: {}",
            last_attempt.message
        );
        let mut problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_YET", Effect::None, &detail);
        problem.0.last_attempt = Some(last_attempt);
        problem
    }

    pub(super) fn is_for_missing_tls(&self) -> bool {
        self.0.reason == TLS_REQUIRED
    }

    /// Counts the refusal of a call that has not reached the service.
    pub(super) fn count(&self, call: Option<metrics::Call>) {
        if let (Some(call), reason @ Some(_)) = (call, self.0.uncounted) {
            metrics::count_refusal(call, reason);
        }
    }

    pub(super) fn into_response(self) -> Response {
        let problem = *self.0;
        let status = problem.status;
        let is_repeated = matches!(
            status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        let retry_after = is_repeated.then_some(problem.retry_after);
        let body = ProblemBody {
            status: status.as_u16(),
            title: status.canonical_reason().unwrap_or_default(),
            reason: problem.reason,
            effect: problem.effect,
            detail: &problem.detail,
            retry_after_ms: retry_after.map(|pause| pause.as_millis().max(1)),
            last_attempt: problem.last_attempt.as_ref(),
        };
        let mut response = json_response(status, "application/problem+json", &body);
        if let Some(pause) = retry_after {
            // The header has whole seconds, and zero would invite a busy loop.
            response
                .headers_mut()
                .insert(RETRY_AFTER, pause.as_secs().max(1).into());
        }
        if let Some(allow) = problem.allow.and_then(|allow| HeaderValue::try_from(allow).ok()) {
            response.headers_mut().insert(ALLOW, allow);
        }
        response
    }
}

impl From<Status> for Problem {
    fn from(error: Status) -> Self {
        let message = error.message();
        if is_tls_required(&error) {
            let detail = "this node accepts TLS only: use https:// and a client's certificate, with curl --cacert FOLDER/ca.crt \
                          --cert FOLDER/tls.crt --key FOLDER/tls.key";
            return Self::new(StatusCode::FORBIDDEN, TLS_REQUIRED, Effect::None, detail);
        }
        if error.code() == Code::PermissionDenied && definite(&error) {
            return Self::new(StatusCode::FORBIDDEN, "FORBIDDEN", Effect::None, message);
        }
        let Some(reason) = reason_of(&error) else {
            let (reason, detail) = (ErrorReason::OutcomeUnknown.as_str(), describe(&error));
            return Self::new(StatusCode::SERVICE_UNAVAILABLE, reason, Effect::Unknown, &detail);
        };
        let (status, effect) = match reason {
            ErrorReason::Malformed | ErrorReason::BadContext => (StatusCode::BAD_REQUEST, Effect::None),
            ErrorReason::UnknownParticipant => (StatusCode::UNPROCESSABLE_ENTITY, Effect::None),
            // These three start nothing, but an earlier request with the key or the id may have committed.
            ErrorReason::RequestMismatch => (StatusCode::UNPROCESSABLE_ENTITY, Effect::Unknown),
            ErrorReason::Expired => (StatusCode::GONE, Effect::Unknown),
            ErrorReason::WrongCluster => (StatusCode::PRECONDITION_FAILED, Effect::Unknown),
            ErrorReason::Overloaded => (StatusCode::TOO_MANY_REQUESTS, Effect::None),
            ErrorReason::Premature | ErrorReason::DiskLow => (StatusCode::SERVICE_UNAVAILABLE, Effect::None),
            // A leader may have bound the key of an interactive transaction just before it was deposed.
            ErrorReason::NoLeader
            | ErrorReason::OutcomeUnknown
            | ErrorReason::ShuttingDown
            | ErrorReason::Recovering
            | ErrorReason::StorageFailed
            | ErrorReason::BadState
            | ErrorReason::WrongTarget
            | ErrorReason::Violation
            | ErrorReason::Outdated => (StatusCode::SERVICE_UNAVAILABLE, Effect::Unknown),
        };
        let mut problem = Self::new(status, reason.as_str(), effect, message);
        problem.0.retry_after = retry_after(&error).unwrap_or(DEFAULT_RETRY);
        if reason == ErrorReason::RequestMismatch {
            problem.0.detail.push_str(
                ". This request has started nothing, but the other one may have committed: GET /v1/transactions?key=KEY or \
                 /v1/transactions/ID has its outcome",
            );
        }
        problem
    }
}
