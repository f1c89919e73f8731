//! Admission control for group commit: admits only the first attempt of a confirm, and backs off while batches keep failing, as they do on
//! contended rows.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_participant::TransactionId;

/// Exponential backoff: the number of confirms that run individually after a failed batch. Each failure moves one step up, and each commit
/// one step down.
const BACKOFF: [u32; 6] = [0, 16, 64, 256, 1024, 4096];

#[derive(Default)]
pub(super) struct BatchAdmission(Mutex<AdmissionState>);

#[derive(Default)]
struct AdmissionState {
    /// The unfinished commits. A retry joins no batch, because a confirm that keeps failing would fail each batch.
    attempted: HashSet<TransactionId>,
    /// The index in [`BACKOFF`] for the next failure.
    step: usize,
    to_skip: u32,
    is_disabled: bool,
}

impl BatchAdmission {
    /// Whether this attempt of a commit may join a batch.
    pub(super) fn admit(&self, transaction: TransactionId) -> bool {
        let mut state = self.state();
        let is_admitted = state.attempted.insert(transaction) && state.to_skip == 0 && !state.is_disabled;
        state.to_skip = state.to_skip.saturating_sub(1);
        is_admitted
    }

    /// Forgets a commit that has ended.
    pub(super) fn forget(&self, transaction: TransactionId) {
        self.state().attempted.remove(&transaction);
    }

    pub(super) fn record_commit(&self) {
        let mut state = self.state();
        state.step = state.step.saturating_sub(1);
    }

    pub(super) fn record_failure(&self) {
        let mut state = self.state();
        state.to_skip = BACKOFF[state.step];
        state.step = (state.step + 1).min(BACKOFF.len() - 1);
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
        for (commits, skipped) in [
            (0, 0),
            (1, 0),
            (0, 16),
            (0, 64),
            (0, 256),
            (0, 1024),
            (0, 4096),
            (0, 4096),
            (3, 64),
            (9, 0),
        ] {
            (0..commits).for_each(|_| admission.record_commit());
            admission.record_failure();
            assert_eq!(transactions.position(|one| admission.admit(one)), Some(skipped));
        }
    }
}
