//! In-flight limit: counts the unfinished branches, and refuses new ones above the limit (R14).

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;
use unanimo_core::Branch;

use crate::error::Refusal;

pub(super) struct InFlightLimit {
    limit: usize,
    count: AtomicUsize,
    /// Notified when a branch finishes.
    finished: Notify,
}

impl InFlightLimit {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            count: AtomicUsize::new(0),
            finished: Notify::new(),
        }
    }

    pub(super) fn reserve(&self) -> Result<(), Refusal> {
        let limit = self.limit;
        let reserve = |count: usize| (count < limit).then_some(count + 1);
        let reserved = self
            .count
            .try_update(Ordering::Relaxed, Ordering::Relaxed, reserve);
        let what = "branches are in flight";
        reserved.map_or(Err(Refusal::Overloaded { what, limit }), |_| Ok(()))
    }

    /// Adds a prepared branch read from the journal, regardless of the limit.
    pub(super) fn add_recovered(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Updates the count after an input. `was_in_flight` is true if the branch was already counted, or a slot
    /// was just reserved for it.
    pub(super) fn update(&self, was_in_flight: bool, branch: &Branch) {
        match (was_in_flight, branch.is_in_flight()) {
            (true, false) => {
                self.count.fetch_sub(1, Ordering::Relaxed);
                self.finished.notify_waiters();
            }
            (false, true) => {
                unreachable!("only a new Prepare or Join begins a branch, and it has reserved a slot")
            }
            (true, true) | (false, false) => {}
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Resolves when at most `remaining` branches are left. The bound is evaluated again after each finished
    /// branch.
    pub(super) async fn drained_to(&self, remaining: impl Fn() -> usize) {
        loop {
            let mut finished = std::pin::pin!(self.finished.notified());
            // Enabled before the check, so that no notification is missed.
            finished.as_mut().enable();
            if self.count() <= remaining() {
                return;
            }
            finished.await;
        }
    }
}
