//! Maps errors of the driver and of the rate limit to gRPC statuses.

use std::time::Duration;

use tonic::Status;
use unanimo_proto::{ErrorReason, refusal, with_retry_after};

use super::rate_limit::RateLimitError;
use crate::driver::DriverError;

/// Retry hint while there is no leader. Much shorter than an election, so that the new leader gets its calls
/// early.
const NO_LEADER_RETRY: Duration = Duration::from_millis(50);
/// Retry hint after an overload: long enough for some transactions in flight to finish.
const OVERLOAD_RETRY: Duration = Duration::from_millis(100);
/// Retry hint for a registration beyond the limit of participants, which an operator has to raise.
const TOO_MANY_PARTICIPANTS_RETRY: Duration = Duration::from_secs(5);
/// Retry hint while a disk is low. Space returns in steps that are at least this far apart.
const DISK_LOW_RETRY: Duration = Duration::from_secs(1);

impl From<DriverError> for Status {
    fn from(error: DriverError) -> Self {
        let message = error.to_string();
        match error {
            DriverError::NotLeader => no_leader(),
            // Callers treat this like NotLeader: nothing was started, and another node will accept the call.
            DriverError::HandingOver => with_retry_after(ErrorReason::NoLeader, message, NO_LEADER_RETRY),
            DriverError::Unknown | DriverError::PossiblyCommitted { .. } => {
                with_retry_after(ErrorReason::OutcomeUnknown, message, NO_LEADER_RETRY)
            }
            DriverError::Overloaded { .. }
            | DriverError::TooManyWaiting { .. }
            | DriverError::ParticipantOverloaded { .. } => {
                with_retry_after(ErrorReason::Overloaded, message, OVERLOAD_RETRY)
            }
            // Not `Overloaded`, which would promise that nothing was started: the transaction is already
            // active.
            DriverError::TooManyRepeated { .. } => {
                with_retry_after(ErrorReason::OutcomeUnknown, message, OVERLOAD_RETRY)
            }
            DriverError::TooManyParticipants { .. } => {
                with_retry_after(ErrorReason::Overloaded, message, TOO_MANY_PARTICIPANTS_RETRY)
            }
            DriverError::NotAllowed(_) | DriverError::TooLarge { .. } | DriverError::CrowdedKey { .. } => {
                refusal(ErrorReason::Malformed, message)
            }
            DriverError::UnknownParticipant { .. } => refusal(ErrorReason::UnknownParticipant, message),
            DriverError::Mismatch { .. } => refusal(ErrorReason::RequestMismatch, message),
            DriverError::Lost { .. } | DriverError::NotVoting { .. } => {
                refusal(ErrorReason::BadState, message)
            }
            DriverError::Expired { .. } => refusal(ErrorReason::Expired, message),
            DriverError::Premature { .. } => refusal(ErrorReason::Premature, message),
            // Not `Malformed`, because another node may be able to determine the participant's host.
            DriverError::UnknownHost { .. } => refusal(ErrorReason::BadState, message),
            // A participant retries its registration until the upgrade is finished.
            DriverError::LevelTooLow { .. } => refusal(ErrorReason::BadState, message),
            DriverError::GenerationWaits { .. } => refusal(ErrorReason::BadState, message),
            DriverError::Outdated(_) => refusal(ErrorReason::Outdated, message),
            DriverError::DiskLow { .. } => with_retry_after(ErrorReason::DiskLow, message, DISK_LOW_RETRY),
            DriverError::StorageFailed(_) => refusal(ErrorReason::StorageFailed, message),
        }
    }
}

impl From<RateLimitError> for Status {
    fn from(exceeded: RateLimitError) -> Self {
        let message = format!(
            "more than {} interactive transactions per second, the limit of this node (limits.begins_per_second); nothing was \
             started",
            exceeded.per_second
        );
        with_retry_after(ErrorReason::Overloaded, message, exceeded.retry_after)
    }
}

/// No leader has taken the call; nothing was started.
pub(super) fn no_leader() -> Status {
    with_retry_after(
        ErrorReason::NoLeader,
        "no leader accepted the call; retry. `unanimo status` shows whether the cluster has one",
        NO_LEADER_RETRY,
    )
}
