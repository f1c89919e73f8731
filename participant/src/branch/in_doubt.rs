//! Schedules the inquiries about branches in doubt (R5).

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use unanimo_core::participant::{InquirySchedule, commit_target};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_proto::Inquiry;

/// The branches in doubt, and the inquiries queued for the next call to the coordinators.
pub(crate) struct BranchesInDoubt {
    /// Time in doubt before the first inquiry.
    inquiry_after: Duration,
    /// The origin of the schedule's times.
    started: Instant,
    state: Mutex<State>,
    arrived: Notify,
}

struct State {
    schedule: InquirySchedule,
    inquiries: Vec<Inquiry>,
}

impl BranchesInDoubt {
    pub(crate) fn new(inquiry_after: Duration) -> Self {
        Self {
            inquiry_after,
            started: Instant::now(),
            state: Mutex::new(State {
                schedule: InquirySchedule::new(inquiry_after),
                inquiries: Vec::new(),
            }),
            arrived: Notify::new(),
        }
    }

    /// Adds a prepared branch.
    pub(crate) fn note_prepared(&self, transaction: TransactionId, since: Timestamp) {
        let now = self.started.elapsed();
        self.add(|schedule| schedule.note_prepared(transaction, since, now));
    }

    /// Adds a branch in doubt from an earlier generation.
    pub(crate) fn note_recovered(&self, transaction: TransactionId, since: Timestamp) {
        let now = self.started.elapsed();
        self.add(|schedule| schedule.note_recovered(transaction, since, now));
    }

    fn add(&self, add: impl FnOnce(&mut InquirySchedule)) {
        let mut state = self.lock();
        // While other branches are in doubt, `wait_until_due` needs no notification: it wakes at least every
        // `inquiry_after`.
        let is_first = state.schedule.in_doubt().len() == 0;
        add(&mut state.schedule);
        drop(state);
        if is_first {
            self.arrived.notify_one();
        }
    }

    /// Removes a branch whose decision is known.
    pub(crate) fn note_resolved(&self, transaction: TransactionId) {
        self.lock().schedule.note_resolved(transaction);
    }

    /// Notes a refused inquiry, and raises its backoff up to `longest`. True for the first of consecutive
    /// refusals.
    pub(crate) fn note_refused(&self, transaction: TransactionId, longest: Duration) -> bool {
        let now = self.started.elapsed();
        self.lock().schedule.note_refused(transaction, now, longest)
    }

    /// The branch that a Commit for this transaction addresses.
    pub(crate) fn commit_target(&self, transaction: TransactionId) -> TransactionId {
        commit_target(transaction, || self.lock().schedule.in_doubt().collect())
    }

    /// Resets the backoff from refused inquiries, because a coordinator is running the transaction.
    pub(crate) fn note_adopted(&self, transaction: TransactionId) {
        self.lock().schedule.note_adopted(transaction);
    }

    /// Queues an inquiry for the next call.
    pub(crate) fn queue_inquiry(&self, inquiry: Inquiry) {
        self.lock().inquiries.push(inquiry);
    }

    pub(crate) fn take_inquiries(&self) -> Vec<Inquiry> {
        std::mem::take(&mut self.lock().inquiries)
    }

    /// Resolves when a branch is due. Cancel-safe.
    pub(crate) async fn wait_until_due(&self) {
        loop {
            let next = self.lock().schedule.next_due();
            let now = self.started.elapsed();
            match next {
                None => self.arrived.notified().await,
                Some(due) if due <= now => return,
                // A new branch may become due before a postponed branch does.
                Some(due) => tokio::time::sleep((due - now).min(self.inquiry_after)).await,
            }
        }
    }

    /// Takes every branch that is due, and postpones its next inquiry by `delay`.
    pub(crate) fn take_due(&self, delay: Duration) -> Vec<TransactionId> {
        let now = self.started.elapsed();
        self.lock().schedule.take_due(now, delay)
    }

    /// The number of branches in doubt, and the time at which the oldest one was prepared.
    pub(crate) fn count_and_oldest(&self) -> (usize, Option<Timestamp>) {
        let state = self.lock();
        (state.schedule.in_doubt().len(), state.schedule.oldest())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
