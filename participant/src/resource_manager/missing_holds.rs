//! Holds that a start has yet to restore, and whether the fault lies with the storage or with individual
//! branches.

use bytes::Bytes;
use unanimo_core::TransactionId;

/// Number of consecutive failed rounds after which a start continues without the missing holds. With backoff,
/// that many rounds take a few seconds.
const MAX_FAILED_ROUNDS: u32 = 10;

/// Prepared branches of earlier generations whose holds are not restored yet, in journal order.
#[derive(Default)]
pub(super) struct MissingHolds {
    pub(super) promises: Vec<MissingHold>,
    /// Whether this generation has restored a hold.
    pub(super) is_one_restored: bool,
    /// Consecutive rounds in which no `restore` succeeded or returned `Unavailable`.
    pub(super) failed_rounds: u32,
}

pub(super) struct MissingHold {
    pub(super) transaction: TransactionId,
    pub(super) redo: Bytes,
    /// The last error of the resource manager.
    pub(super) error: String,
    /// Whether the error is permanent.
    pub(super) is_lost: bool,
    /// Whether the decision is Abort, in which case the holds are not needed.
    pub(super) is_aborted: bool,
}

impl MissingHolds {
    /// Whether the fault lies with individual branches, and not with the storage.
    pub(super) fn is_fault_per_branch(&self) -> bool {
        self.are_all_lost_or_aborted() || self.is_one_restored && self.failed_rounds >= MAX_FAILED_ROUNDS
    }

    fn are_all_lost_or_aborted(&self) -> bool {
        let is_free = |promise: &MissingHold| promise.is_lost || promise.is_aborted;
        self.promises.iter().all(is_free)
    }

    /// Whether another round may restore more holds.
    pub(super) fn may_be_restored(&self) -> bool {
        !self.are_all_lost_or_aborted() && self.failed_rounds < MAX_FAILED_ROUNDS
    }
}
