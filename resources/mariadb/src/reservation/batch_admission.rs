//! Admission control for group commit: admits only the first attempt of a confirm, and backs off while
//! batches keep failing, as they do on contended rows.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_core::BatchBackoff;
use unanimo_participant::TransactionId;

#[derive(Default)]
pub(super) struct BatchAdmission(Mutex<AdmissionState>);

#[derive(Default)]
struct AdmissionState {
    /// The unfinished commits. A retry joins no batch, because a confirm that keeps failing would fail each
    /// batch.
    attempted: HashSet<TransactionId>,
    backoff: BatchBackoff,
    is_disabled: bool,
}

impl BatchAdmission {
    /// Whether this attempt of a commit may join a batch.
    pub(super) fn admit(&self, transaction: TransactionId) -> bool {
        let mut state = self.state();
        let is_first = state.attempted.insert(transaction);
        state.backoff.admit() && is_first && !state.is_disabled
    }

    /// Forgets a commit that has ended.
    pub(super) fn forget(&self, transaction: TransactionId) {
        self.state().attempted.remove(&transaction);
    }

    pub(super) fn record_commit(&self) {
        self.state().backoff.record_success();
    }

    pub(super) fn record_failure(&self) {
        self.state().backoff.record_failure();
    }

    /// Ends batching for this run.
    pub(super) fn disable(&self) {
        self.state().is_disabled = true;
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.state().is_disabled
    }

    fn state(&self) -> MutexGuard<'_, AdmissionState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn failed_batches_lengthen_the_backoff_and_commits_shorten_it() {
        let admission = BatchAdmission::default();
        let mut transactions =
            (0..20_000).map(|number| TransactionId::new(Timestamp::from_unix_ms(1), number));
        for (commits, skipped) in [(0, 0), (0, 16), (0, 64), (2, 16)] {
            (0..commits).for_each(|_| admission.record_commit());
            admission.record_failure();
            assert_eq!(transactions.position(|one| admission.admit(one)), Some(skipped));
        }
    }
}
