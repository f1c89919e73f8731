//! Follows the cluster's watermark (R7), and ignores an implausible one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use unanimo_core::participant::{Admission, MAX_AHEAD, RaiseResult, Watermark};
use unanimo_core::{BranchInput, ParticipantId, Timestamp, TransactionId};
use unanimo_proto::BadContext;
use unanimo_transport::Clock;

use crate::statistics::Counters;

/// The watermark shared by all branches, with the clock against which it is checked.
pub(super) struct SharedWatermark {
    highest: watch::Sender<Watermark>,
    /// Whether an implausible watermark has been logged.
    has_warned: AtomicBool,
    participant: ParticipantId,
    clock: Arc<dyn Clock>,
    counters: Arc<Counters>,
}

impl SharedWatermark {
    /// Starts with the durable watermark.
    pub(super) fn new(
        durable: Option<TransactionId>,
        participant: ParticipantId,
        clock: Arc<dyn Clock>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            highest: watch::Sender::new(Watermark::new(durable)),
            has_warned: AtomicBool::new(false),
            participant,
            clock,
            counters,
        }
    }

    /// Applies the watermark of a coordinator's message. A lower watermark comes from a late message, and is
    /// ignored.
    pub(super) fn raise(&self, received: Option<TransactionId>) {
        let (now, mut raise) = (self.clock.now(), RaiseResult::Late);
        self.highest.send_if_modified(|highest| {
            raise = highest.raise(received, now);
            raise == RaiseResult::Raised
        });
        if let (RaiseResult::Implausible, Some(watermark)) = (raise, received) {
            self.ignore(watermark);
        }
    }

    fn ignore(&self, watermark: TransactionId) {
        self.counters.watermarks_ignored.increment();
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let (participant, at, tolerance) = (&self.participant, watermark.timestamp(), MAX_AHEAD);
            tracing::warn!(%participant, %watermark, %at, ?tolerance, "watermark ignored: it is too far ahead of the local \
                clock; check the clock and the sender");
        }
    }

    /// Refuses a transaction id from an application if its timestamp is too far in the future.
    pub(super) fn check_id(&self, transaction: TransactionId) -> Result<(), BadContext> {
        let highest = *self.highest.borrow();
        if highest.is_far_ahead(transaction, self.clock.now()) {
            return Err(BadContext::Ahead {
                transaction,
                ahead: MAX_AHEAD,
            });
        }
        Ok(())
    }

    /// Decides whether an input for an unknown branch is admitted. `durable` reads the durable watermark.
    pub(super) fn admit(
        &self,
        transaction: TransactionId,
        input: &BranchInput,
        now: Timestamp,
        durable: impl Fn() -> Option<TransactionId>,
    ) -> Admission {
        let highest = *self.highest.borrow();
        highest.admit(transaction, input, now, || Watermark::new(durable()))
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Watermark> {
        self.highest.subscribe()
    }
}
