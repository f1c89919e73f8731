//! Counts the transactions and calls of this node, and the bytes of their operations, against its limits
//! (R14).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::DriverError;
use super::admission::Place;
use crate::config::{LimitsConfig, LiveLimits};

/// The limits in force, and the current usage by active transactions.
pub(crate) struct TransactionUsage {
    limits: LiveLimits,
    /// Number of active transactions. A copy of the length of their map, to be read without its lock.
    active: AtomicUsize,
    /// Transactions that are voting or deciding, limited by `limits.in_flight` and `limits.in_flight_mib`.
    in_flight: Usage,
    /// Transactions in flight with overdue votes. They may last until the voting deadline, so they are
    /// counted separately and do not crowd out transactions with other members.
    stalled: Usage,
    /// Duplicate calls for an active request. Each keeps its operations in memory until the answer.
    repeated: Usage,
}

/// How many transactions this node is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) in_flight: usize,
    /// Transactions that only wait for acknowledgements.
    pub(crate) completing: usize,
}

impl TransactionUsage {
    pub(super) fn new(limits: LiveLimits) -> Self {
        Self {
            limits,
            active: AtomicUsize::new(0),
            in_flight: Usage::default(),
            stalled: Usage::default(),
            repeated: Usage::default(),
        }
    }

    pub(super) fn limits(&self) -> LimitsConfig {
        self.limits.get()
    }

    /// Called by the map of active transactions, under its lock.
    pub(super) fn set_active(&self, transactions: usize) {
        self.active.store(transactions, Ordering::Relaxed);
    }

    pub(super) fn load(&self) -> Load {
        let active = self.active.load(Ordering::Relaxed);
        // Read only once: a transaction that is answered between two reads would count twice.
        let in_flight = self.in_flight();
        Load {
            in_flight,
            completing: active.saturating_sub(in_flight),
        }
    }

    /// Number of transactions that are voting or deciding.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.count()
    }

    /// Whether more transactions wait for acknowledgements than `limits.completing`. Deliveries to
    /// unreachable members are then left to the sweep.
    pub(super) fn is_over_completing_limit(&self) -> bool {
        self.load().completing > self.limits().completing
    }

    /// Reserves a slot for a transaction. Stalled transactions do not count against the limit, unless a
    /// member of the new transaction has overdue votes. The total, including stalled ones, never exceeds
    /// twice the limit. To be called under the lock of the active transactions, because it checks before it
    /// reserves.
    pub(super) fn admit(
        self: &Arc<Self>,
        operation_bytes: usize,
        have_overdue_votes: impl FnOnce() -> bool,
    ) -> Result<InFlightSlot, DriverError> {
        let (in_flight, bytes) = (self.in_flight.count(), self.in_flight.bytes());
        let (stalled, stalled_bytes) = (self.stalled.count(), self.stalled.bytes());
        let limits = self.limits();
        let fits = |in_flight: usize, bytes: usize, factor| {
            limits.allow_in_flight(in_flight + 1, bytes.saturating_add(operation_bytes), factor)
        };
        if !fits(in_flight, bytes, 1) {
            let fits_beside_stalled = fits(in_flight, bytes, 2)
                && fits(
                    in_flight.saturating_sub(stalled),
                    bytes.saturating_sub(stalled_bytes),
                    1,
                );
            if !fits_beside_stalled || have_overdue_votes() {
                return Err(DriverError::Overloaded {
                    in_flight,
                    bytes,
                    stalled,
                });
            }
        }
        self.in_flight.add(operation_bytes);
        Ok(InFlightSlot {
            usage: Arc::clone(self),
            bytes: operation_bytes,
            is_stalled: false,
            place: None,
        })
    }

    /// Counts a call that waits for another transaction's task. The in-flight limits are doubled for these calls,
    /// because up to twice as many transactions are in flight while votes are overdue.
    pub(super) fn admit_repeated(
        self: &Arc<Self>,
        operation_bytes: usize,
    ) -> Result<RepeatedCall, DriverError> {
        let (calls, bytes) = self.repeated.add(operation_bytes);
        let repeated = RepeatedCall {
            usage: Arc::clone(self),
            bytes: operation_bytes,
        };
        match self.limits().allow_in_flight(calls, bytes, 2) {
            true => Ok(repeated),
            false => Err(DriverError::TooManyRepeated { calls, bytes }),
        }
    }
}

/// A reservation against the in-flight limit, released on drop.
///
/// A slot is reserved before the driver records anything that a refusal would have to undo, such as the
/// binding of an idempotency key.
pub(crate) struct InFlightSlot {
    usage: Arc<TransactionUsage>,
    bytes: usize,
    /// Whether the transaction counts as stalled.
    is_stalled: bool,
    /// The place of a one-shot transaction at its members.
    pub(super) place: Option<Place>,
}

impl InFlightSlot {
    /// To be called when a vote is overdue.
    pub(super) fn mark_stalled(&mut self) {
        if !std::mem::replace(&mut self.is_stalled, true) {
            self.usage.stalled.add(self.bytes);
        }
    }
}

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        if self.is_stalled {
            self.usage.stalled.remove(self.bytes);
        }
        self.usage.in_flight.remove(self.bytes);
    }
}

/// Drop guard: counts a duplicate call for an active request.
pub(crate) struct RepeatedCall {
    usage: Arc<TransactionUsage>,
    bytes: usize,
}

impl Drop for RepeatedCall {
    fn drop(&mut self) {
        self.usage.repeated.remove(self.bytes);
    }
}

/// A number of transactions or calls, and the bytes of their operations.
#[derive(Default)]
struct Usage {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

impl Usage {
    fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the new count and bytes.
    fn add(&self, bytes: usize) -> (usize, usize) {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        (count, self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes)
    }

    fn remove(&self, bytes: usize) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
