//! Refusals: their gRPC codes, their reasons, and what a caller may conclude from them.
//!
//! A failed call leaves its caller with two questions: did it start anything, and can a retry succeed? The
//! gRPC code answers neither, because proxies and libraries use the same codes. So every refusal by Unanimo
//! carries an [`ErrorReason`] in its details. A status without one proves nothing about the call.

use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};
use unanimo_core::with_causes;

/// The `google.rpc.ErrorInfo` domain of Unanimo.
const ERROR_DOMAIN: &str = "unanimo";

/// Upper limit for retry hints.
const MAX_RETRY_HINT: Duration = Duration::from_secs(2);

/// Why a call was refused, sent as `google.rpc.ErrorInfo.reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErrorReason {
    /// A field is missing, malformed or over a limit.
    Malformed,
    /// The call is for another cluster.
    WrongCluster,
    /// The call is for another participant or node.
    WrongTarget,
    /// A participant has never registered.
    UnknownParticipant,
    /// The transaction id belongs to another request.
    RequestMismatch,
    /// Load shedding: too much work is in flight; nothing was started.
    Overloaded,
    /// No leader is known, or it could not be reached.
    NoLeader,
    /// It is unknown whether the decision was recorded.
    OutcomeUnknown,
    /// The decision contradicts a final one.
    Violation,
    /// The participant or node runs from a copy of its data that is stale, or that duplicates the data of
    /// another running process.
    Outdated,
    /// The process is stopping.
    ShuttingDown,
    /// The participant is recovering its prepared branches and accepts no traffic yet.
    Recovering,
    /// A write or a forced write failed; the process stops serving.
    StorageFailed,
    /// The state of the node or cluster does not allow the call.
    BadState,
    /// The transaction is older than the retention window: the cluster has forgotten its outcome, and nothing
    /// will happen under its id again.
    Expired,
    /// The timestamp of the transaction's id lies too far ahead of the cluster's clocks.
    Premature,
    /// The context of an interactive transaction is missing, corrupt or expired.
    BadContext,
    /// The disk of a coordinator is nearly full; nothing was started.
    DiskLow,
}

impl ErrorReason {
    const ALL: [Self; 18] = [
        Self::Malformed,
        Self::WrongCluster,
        Self::WrongTarget,
        Self::UnknownParticipant,
        Self::RequestMismatch,
        Self::Overloaded,
        Self::NoLeader,
        Self::OutcomeUnknown,
        Self::Violation,
        Self::Outdated,
        Self::ShuttingDown,
        Self::Recovering,
        Self::StorageFailed,
        Self::BadState,
        Self::Expired,
        Self::Premature,
        Self::BadContext,
        Self::DiskLow,
    ];

    /// The text on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Malformed => "MALFORMED",
            Self::WrongCluster => "WRONG_CLUSTER",
            Self::WrongTarget => "WRONG_TARGET",
            Self::UnknownParticipant => "UNKNOWN_PARTICIPANT",
            Self::RequestMismatch => "REQUEST_MISMATCH",
            Self::Overloaded => "OVERLOADED",
            Self::NoLeader => "NO_LEADER",
            Self::OutcomeUnknown => "OUTCOME_UNKNOWN",
            Self::Violation => "VIOLATION",
            Self::Outdated => "OUTDATED",
            Self::ShuttingDown => "SHUTTING_DOWN",
            Self::Recovering => "RECOVERING",
            Self::StorageFailed => "STORAGE_FAILED",
            Self::BadState => "BAD_STATE",
            Self::Expired => "EXPIRED",
            Self::Premature => "PREMATURE",
            Self::BadContext => "BAD_CONTEXT",
            Self::DiskLow => "DISK_LOW",
        }
    }

    /// Parses the text on the wire; none if this version does not know the reason.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == text)
    }

    const fn code(self) -> Code {
        match self {
            Self::Malformed | Self::BadContext => Code::InvalidArgument,
            Self::Expired | Self::Premature => Code::OutOfRange,
            Self::UnknownParticipant => Code::NotFound,
            Self::RequestMismatch => Code::AlreadyExists,
            Self::Overloaded | Self::DiskLow => Code::ResourceExhausted,
            // Not ABORTED, which callers would read as the outcome. Callers retry after UNAVAILABLE, which is
            // safe.
            Self::OutcomeUnknown | Self::NoLeader | Self::ShuttingDown | Self::Recovering => {
                Code::Unavailable
            }
            Self::WrongCluster | Self::WrongTarget | Self::Violation | Self::Outdated | Self::BadState => {
                Code::FailedPrecondition
            }
            Self::StorageFailed => Code::Internal,
        }
    }

    /// Whether the refusal is temporary, and proves that this copy of the call started nothing.
    #[doc(hidden)]
    pub const fn is_deferral(self) -> bool {
        matches!(
            self,
            Self::Overloaded | Self::NoLeader | Self::Premature | Self::DiskLow
        )
    }

    /// Whether the refusal is permanent: the call started nothing, and a retry gets the same answer.
    ///
    /// The *transaction* may still have been decided by an earlier call with the same id; only a reply
    /// reports an outcome (R13).
    pub const fn is_final(self) -> bool {
        match self {
            Self::Malformed
            | Self::WrongCluster
            | Self::UnknownParticipant
            | Self::RequestMismatch
            | Self::Violation
            | Self::Outdated
            | Self::Expired
            | Self::BadContext => true,
            Self::WrongTarget
            // A retry may succeed, because the clocks advance, and another leader may read a different time.
            | Self::Premature
            | Self::Overloaded
            | Self::DiskLow
            | Self::NoLeader
            | Self::OutcomeUnknown
            | Self::ShuttingDown
            | Self::Recovering
            | Self::StorageFailed
            | Self::BadState => false,
        }
    }
}

/// A refusal with a machine-readable reason and a message.
pub fn refusal(reason: ErrorReason, message: impl Into<String>) -> Status {
    Status::with_error_details(
        reason.code(),
        message.into(),
        ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, []),
    )
}

/// Refuses a caller without permission. The reason is `MALFORMED`, because released clients know it and treat
/// it as definite.
pub fn forbidden(message: impl Into<String>) -> Status {
    refuse_caller(Code::PermissionDenied, message)
}

/// As [`forbidden`], for a call without TLS. While a cluster migrates to TLS, another node may still accept
/// the call.
pub fn tls_required(message: impl Into<String>) -> Status {
    refuse_caller(Code::Unauthenticated, message)
}

/// Whether a node has refused a call for not using TLS.
pub fn is_tls_required(status: &Status) -> bool {
    status.code() == Code::Unauthenticated && definite(status)
}

fn refuse_caller(code: Code, message: impl Into<String>) -> Status {
    Status::with_error_details(
        code,
        message.into(),
        ErrorDetails::with_error_info(ErrorReason::Malformed.as_str(), ERROR_DOMAIN, []),
    )
}

/// A refusal with a retry hint (R14).
pub fn with_retry_after(reason: ErrorReason, message: impl Into<String>, delay: Duration) -> Status {
    let mut details = ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, []);
    details.set_retry_info(Some(delay));
    Status::with_error_details(reason.code(), message.into(), details)
}

/// The reason of a refusal by Unanimo; none for errors of a proxy, a broken connection or an expired
/// deadline.
pub fn reason_of(status: &Status) -> Option<ErrorReason> {
    let info = status.get_details_error_info()?;
    if info.domain != ERROR_DOMAIN {
        return None;
    }
    ErrorReason::parse(&info.reason)
}

/// A status in one line: the reason or else the code, the message, and every cause.
pub fn describe(status: &Status) -> String {
    let summary = match reason_of(status) {
        Some(reason) => format!("{}: {}", reason.as_str(), status.message()),
        None => format!("{:?}: {}", status.code(), status.message()),
    };
    with_causes(summary, status)
}

/// The retry hint of a refusal, capped at two seconds because a proxy's value is not trusted.
pub fn retry_after(status: &Status) -> Option<Duration> {
    let hint = status.get_details_retry_info()?.retry_delay?;
    Some(hint.min(MAX_RETRY_HINT))
}

/// Whether the error is definite and permanent, so that a retry of the unchanged call cannot succeed.
pub fn definite(status: &Status) -> bool {
    reason_of(status).is_some_and(ErrorReason::is_final)
}

/// Whether the call was refused for its content, and so started nothing. A retry can succeed only after
/// `PREMATURE`: the timestamp in the transaction's id was too far in the future.
pub fn refused(status: &Status) -> bool {
    definite(status) || reason_of(status) == Some(ErrorReason::Premature)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_round_trips() {
        for reason in ErrorReason::ALL {
            let status = with_retry_after(reason, "why", Duration::from_millis(250));
            assert_eq!(reason_of(&status), Some(reason));
            assert_eq!(retry_after(&status), Some(Duration::from_millis(250)));
            assert_eq!(status.message(), "why");
        }
    }

    #[test]
    fn no_refusal_looks_like_an_aborted_transaction() {
        for reason in ErrorReason::ALL {
            assert_ne!(refusal(reason, "why").code(), Code::Aborted, "{reason:?}");
        }
        assert_eq!(
            refusal(ErrorReason::OutcomeUnknown, "why").code(),
            Code::Unavailable
        );
    }

    #[test]
    fn retry_hints_have_an_upper_limit() {
        for seconds in [3, 3600, i64::MAX as u64] {
            let hint = Duration::from_secs(seconds);
            let status = with_retry_after(ErrorReason::NoLeader, "electing", hint);
            assert_eq!(retry_after(&status), Some(MAX_RETRY_HINT));
        }
    }

    #[test]
    fn a_premature_id_is_refused_but_not_permanently() {
        let premature = refusal(ErrorReason::Premature, "a day ahead");
        assert!(refused(&premature) && !definite(&premature));
        let malformed = refusal(ErrorReason::Malformed, "no");
        assert!(refused(&malformed) && definite(&malformed));
        assert!(!refused(&refusal(ErrorReason::NoLeader, "electing")));
    }

    #[test]
    fn a_status_of_another_domain_has_no_reason_and_is_never_definite() {
        let foreign = Status::with_error_details(
            Code::InvalidArgument,
            "no",
            ErrorDetails::with_error_info("MALFORMED", "example.org", []),
        );
        for status in [
            foreign,
            Status::deadline_exceeded("late"),
            Status::unavailable("gone"),
        ] {
            assert_eq!(reason_of(&status), None);
            assert!(!definite(&status));
        }
    }
}
