//! Keeps a proxy's retry from hiding an attempt that may commit (R13).
//!
//! The caller sees only the reply to the proxy's last attempt, so that reply must not claim that nothing was started. A proxy that does not
//! number its attempts goes undetected, and so does a retry that reaches another cluster.

use tonic::Status;
use tonic::metadata::MetadataMap;
use unanimo_proto::{ErrorReason, describe, reason_of, refusal, retry_after, with_retry_after};

/// The metadata key in which Envoy numbers its attempts from 1.
const ATTEMPT_COUNT: &str = "x-envoy-attempt-count";

/// Whether a proxy has sent a call before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProxyAttempt {
    First,
    Retry,
}

impl ProxyAttempt {
    pub(super) fn of(metadata: &MetadataMap) -> Self {
        match metadata.get(ATTEMPT_COUNT) {
            Some(count) if count != "1" => Self::Retry,
            Some(_) | None => Self::First,
        }
    }

    /// Turns the temporary refusal of a retry into `OUTCOME_UNKNOWN`. A permanent refusal stays, so that the caller stops retrying.
    pub(super) fn qualify(self, error: Status) -> Status {
        if self == Self::First || !reason_of(&error).is_some_and(ErrorReason::is_deferral) {
            return error;
        }
        let message = format!(
            "a proxy has retried the call, and the outcome of its earlier attempts is unknown; the last got {}",
            describe(&error)
        );
        let mut unknown = match retry_after(&error) {
            Some(delay) => with_retry_after(ErrorReason::OutcomeUnknown, message, delay),
            None => refusal(ErrorReason::OutcomeUnknown, message),
        };
        *unknown.metadata_mut() = error.metadata().clone();
        unknown
    }
}
