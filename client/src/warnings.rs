//! Warnings that every transaction of a client would repeat. Mismatched settings are logged once, failures
//! with a rate limit.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use unanimo_core::{ClusterId, ParticipantId, TransactionId};
use unanimo_trace::LogLimiter;

use crate::CallError;

#[derive(Default)]
pub(crate) struct Warnings {
    has_logged_voting_limit: AtomicBool,
    /// The participants whose time limit for joined work has been logged.
    join_limits: Mutex<BTreeSet<ParticipantId>>,
    failed_aborts: LogLimiter,
}

impl Warnings {
    pub(crate) fn log_voting_limit(&self, cluster: &ClusterId, asked_ms: u32, granted_ms: u32) {
        if !self.has_logged_voting_limit.swap(true, Ordering::Relaxed) {
            tracing::warn!(%cluster, asked_ms, granted_ms,
                "voting phase shortened: the cluster's limit is below ClientOptions::voting_timeout");
        }
    }

    pub(crate) fn log_join_limit(
        &self,
        transaction: TransactionId,
        participant: &ParticipantId,
        time: Duration,
    ) {
        let mut logged = self.join_limits.lock();
        if logged.insert(participant.clone()) {
            tracing::warn!(%transaction, %participant, ?time,
                "participant releases its work before the transaction's deadline; shorten the timeout, or raise its joined_for_at_most");
        }
    }

    pub(crate) fn log_failed_abort(&self, transaction: TransactionId, error: &CallError) {
        if let Some(omitted) = self.failed_aborts.admit() {
            tracing::warn!(%transaction, %error, omitted,
                "cannot abort a dropped transaction; participants release its work at the deadline");
        }
    }
}
