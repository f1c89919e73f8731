//! Records why calls to members fail, so that operators see what a transaction waits for.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tonic::Status;
use unanimo_core::ParticipantId;
use unanimo_proto::reason_of;

use crate::driver::participant_calls::health::{Failure, one_line};

/// Failed calls to one member of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct FailedCalls {
    pub(crate) count: u32,
    /// The kind of the last failure.
    pub(crate) failure: Failure,
    pub(crate) last_error: String,
    /// The reason of the last refusal, or the status code of another error.
    pub(crate) reason: String,
}

/// The failed calls of one transaction, by member. Shared by its retries.
#[derive(Clone, Default)]
pub(super) struct TransactionFailures(Arc<Mutex<BTreeMap<ParticipantId, FailedCalls>>>);

impl TransactionFailures {
    pub(super) fn add(&self, participant: &ParticipantId, error: &Status) {
        let reason = match reason_of(error) {
            Some(reason) => reason.as_str().to_owned(),
            None => format!("{:?}", error.code()),
        };
        let mut known = self.lock();
        let count = known.get(participant).map_or(0, |failed| failed.count);
        let failed = FailedCalls {
            count: count.saturating_add(1),
            failure: Failure::of(error),
            last_error: one_line(error),
            reason,
        };
        known.insert(participant.clone(), failed);
    }

    pub(super) fn list(&self) -> BTreeMap<ParticipantId, FailedCalls> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ParticipantId, FailedCalls>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
