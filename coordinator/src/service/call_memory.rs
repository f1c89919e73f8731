//! Bounds the memory of the calls that a node has received and not answered (R14).
//!
//! The leader counts a transaction only while it votes. A call also waits before and after that: for a read
//! barrier, for the members to apply its commit, between two attempts, or at a follower for the leader. So
//! every node counts each call from its arrival to its answer.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::config::LimitsConfig;
use crate::driver::DriverError;

/// What a call counts beyond its message.
const OVERHEAD_BYTES: usize = 1024;
/// The limit in multiples of `limits.in_flight_mib`, of which the leader allows two for transactions and two
/// for their retries.
const LIMIT_FACTOR: usize = 4;
/// Messages up to this size get one multiple more, so that large ones do not crowd out aborts and inquiries.
const SMALL_BYTES: usize = 4096;

/// The bytes of all unanswered calls.
#[derive(Default)]
pub(super) struct CallMemory(AtomicUsize);

/// The share of one call, released on drop.
pub(super) struct Reservation<'a> {
    memory: &'a CallMemory,
    bytes: usize,
}

impl CallMemory {
    pub(super) fn reserve(
        &self,
        message_bytes: usize,
        limits: &LimitsConfig,
    ) -> Result<Reservation<'_>, DriverError> {
        let bytes = message_bytes + OVERHEAD_BYTES;
        let used = self.0.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { memory: self, bytes };
        let factor = LIMIT_FACTOR + usize::from(message_bytes <= SMALL_BYTES);
        match limits.allow_in_flight(0, used + bytes, factor) {
            true => Ok(reservation),
            false => Err(DriverError::TooManyWaiting { bytes: used }),
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.memory.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
