//! Speculative records: a one-shot branch writes the record of its promise in the round trip of its `begin`, before its operation runs.
//!
//! This saves the round trip between the operation and `PREPARE TRANSACTION`, during which the branch holds row locks. A record alone
//! promises nothing, and the next clean-up deletes an unused one. Speculation pauses until that clean-up if a record was not used. Under
//! load, where [group commit](super::records) is cheaper, it pauses until the load has stayed low from one clean-up to the next.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use unanimo_core::table::Witness;
use unanimo_core::{Generation, Position, RequestHash};
use unanimo_participant::{Bytes, TransactionId};

/// Maximum age of a record that a promise may claim. A copy of the data that ends between a record and its `PREPARE TRANSACTION` has the
/// promise's position, so the cluster accepts it (R11), and only the Commit reports the lost promise. This limit bounds how much a slow
/// operation widens that window.
const MAX_AGE: Duration = Duration::from_millis(10);

/// The state of speculation in this process. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct EarlyRecords(Arc<Mutex<SpeculationState>>);

#[derive(Default)]
struct SpeculationState {
    /// One slot suffices: the operation follows its announcement directly, and a branch whose announcement is overwritten uses group
    /// commit.
    announced: Option<Announcement>,
    /// The number of clean-ups until speculation resumes.
    paused_for: u8,
    /// Records to delete. Bounded, because each pauses speculation.
    unused: Vec<(TransactionId, Witness)>,
}

/// The record that a one-shot branch needs if it votes Yes.
pub(crate) struct Announcement {
    pub(crate) transaction: TransactionId,
    pub(crate) request: RequestHash,
    pub(crate) generation: Generation,
    pub(crate) record: Bytes,
}

/// A written record without a promise. Dropping it schedules its deletion.
pub(crate) struct EarlyRecord {
    records: EarlyRecords,
    transaction: TransactionId,
    request: RequestHash,
    written: Instant,
    /// None once a promise has claimed the record.
    witness: Option<Witness>,
}

impl EarlyRecords {
    pub(crate) fn is_active(&self) -> bool {
        self.state().paused_for == 0
    }

    pub(crate) fn announce(&self, announcement: Announcement) {
        self.state().announced = Some(announcement);
    }

    pub(crate) fn take_announcement(&self, transaction: TransactionId) -> Option<Announcement> {
        self.state()
            .announced
            .take_if(|one| one.transaction == transaction)
    }

    /// Tracks a record that the server has written at this position, no earlier than `written`.
    pub(crate) fn track(
        &self,
        announcement: &Announcement,
        position: Position,
        written: Instant,
    ) -> EarlyRecord {
        let generation = announcement.generation;
        EarlyRecord {
            records: self.clone(),
            transaction: announcement.transaction,
            request: announcement.request,
            written,
            witness: Some(Witness { generation, position }),
        }
    }

    /// Pauses until the next clean-up.
    pub(crate) fn pause(&self) {
        let mut state = self.state();
        state.paused_for = state.paused_for.max(1);
    }

    /// Pauses beyond the next clean-up, because the first branches of the next burst would speculate again, and miss its group commit.
    pub(crate) fn note_load(&self) {
        self.state().paused_for = 2;
    }

    pub(crate) fn note_clean_up(&self) {
        let mut state = self.state();
        state.paused_for = state.paused_for.saturating_sub(1);
    }

    /// The next record to delete, among those of the selected transactions.
    pub(crate) fn next_unused(
        &self,
        is_selected: impl Fn(TransactionId) -> bool,
    ) -> Option<(TransactionId, Witness)> {
        self.state()
            .unused
            .iter()
            .copied()
            .find(|(one, _)| is_selected(*one))
    }

    pub(crate) fn note_deleted(&self, record: (TransactionId, Witness)) {
        self.state().unused.retain(|unused| *unused != record);
    }

    fn state(&self) -> MutexGuard<'_, SpeculationState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EarlyRecord {
    /// Keeps the record for a promise, and returns its position. None if it is too old, or describes another request with the same id
    /// (R12).
    pub(crate) fn claim(mut self, request: RequestHash) -> Option<Witness> {
        self.witness
            .take_if(|_| self.request == request && self.written.elapsed() <= MAX_AGE)
    }
}

impl Drop for EarlyRecord {
    fn drop(&mut self) {
        if let Some(witness) = self.witness {
            self.records.pause();
            self.records.state().unused.push((self.transaction, witness));
        }
    }
}
