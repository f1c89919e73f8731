//! Failover between the addresses of a participant: an address that fails while others answer, and the errors
//! of calls that can be retried at another address.

use std::sync::Arc;

use thiserror::Error;
use tonic::Status;
use unanimo_core::ParticipantId;
use unanimo_proto::{ErrorReason, describe, reason_of};

use crate::metrics;

/// An address that gets no calls while others answer. The gauge of failing addresses counts it until this
/// guard is dropped.
pub(super) struct FailingAddress {
    participant: ParticipantId,
}

impl FailingAddress {
    pub(super) fn new(participant: ParticipantId) -> Self {
        metrics::set_address_failing(&participant, true);
        Self { participant }
    }
}

impl Drop for FailingAddress {
    fn drop(&mut self) {
        metrics::set_address_failing(&self.participant, false);
    }
}

pub(super) fn log_failure(participant: &ParticipantId, address: &str, error: &Status) {
    if reason_of(error) == Some(ErrorReason::ShuttingDown) {
        tracing::info!(%participant, address, "participant process stopping; using its other addresses, if any");
    } else {
        tracing::warn!(%participant, address, error = describe(error), "participant address failing; using its other addresses, if any");
    }
}

/// Marks the error of a call that can be retried at another address.
#[derive(Clone, Copy, Debug, Error)]
#[error("other processes of the participant are reachable")]
struct FailoverPossible;

pub(super) fn mark_for_failover(mut error: Status) -> Status {
    error.set_source(Arc::new(FailoverPossible));
    error
}

/// Whether the call can be retried at another address, without a backoff.
pub(super) fn can_fail_over(error: &Status) -> bool {
    let source = std::error::Error::source(error);
    source.is_some_and(|source| source.is::<FailoverPossible>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_error_allows_failover() {
        let error = Status::unavailable("x");
        assert!(!can_fail_over(&error));
        assert!(can_fail_over(&mark_for_failover(error)));
    }
}
