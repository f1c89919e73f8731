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

/// A record without a promise. Dropping it pauses speculation, and schedules its deletion if its position is known.
pub(crate) struct EarlyRecord {
    records: EarlyRecords,
    transaction: TransactionId,
    request: RequestHash,
    /// A time before the server has written the record.
    since: Instant,
    state: RecordState,
}

#[derive(Clone, Copy)]
enum RecordState {
    /// The server has not replied. Without a reply the record may stay until its id is closed.
    Sent(Generation),
    Written(Witness),
    /// The journal has refused the record, or a promise has claimed it.
    Released,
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

    /// Tracks a record that is about to be sent.
    pub(crate) fn track(&self, announcement: &Announcement) -> EarlyRecord {
        EarlyRecord {
            records: self.clone(),
            transaction: announcement.transaction,
            request: announcement.request,
            since: Instant::now(),
            state: RecordState::Sent(announcement.generation),
        }
    }

    /// Pauses until the next clean-up.
    fn pause(&self) {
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
    /// Records the server's reply: the position as text, or None if the journal has refused the record.
    pub(crate) fn note_reply(&mut self, position: Option<&str>) {
        let position = position.and_then(|text| text.parse().ok()).map(Position);
        self.state = match (self.state, position) {
            (RecordState::Sent(generation), Some(position)) => {
                RecordState::Written(Witness { generation, position })
            }
            (RecordState::Sent(_), None) => RecordState::Released,
            (state @ (RecordState::Written(_) | RecordState::Released), _) => state,
        };
    }

    /// Keeps the record for a promise, and returns its position. None if it was refused, is too old, or describes another request with the
    /// same id (R12).
    pub(crate) fn claim(mut self, request: RequestHash) -> Option<Witness> {
        match self.state {
            RecordState::Written(witness) if self.request == request && self.since.elapsed() <= MAX_AGE => {
                self.state = RecordState::Released;
                Some(witness)
            }
            RecordState::Sent(_) | RecordState::Written(_) | RecordState::Released => None,
        }
    }
}

impl Drop for EarlyRecord {
    fn drop(&mut self) {
        match self.state {
            RecordState::Sent(_) => self.records.pause(),
            RecordState::Written(witness) => {
                self.records.pause();
                self.records.state().unused.push((self.transaction, witness));
            }
            RecordState::Released => {}
        }
    }
}
