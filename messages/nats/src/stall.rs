//! Detects a message that breaks the connection at each delivery.
//!
//! The client closes its connection if it cannot parse a header, and does not report the cause.

use async_nats::jetstream::consumer::Info;
use unanimo_messages::broker::Failure;

/// A stall is reported after this many connection losses without progress.
const REPORTED_LOSSES: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    losses: u32,
}

impl StallDetector {
    /// Counts a lost connection. `info` is the consumer's state at the start of the lease, and
    /// `had_all_pending` is true if every unacknowledged message has arrived since.
    pub(crate) fn record_loss(&mut self, info: &Info, had_all_pending: bool) -> Result<(), Failure> {
        if had_all_pending || info.num_ack_pending == 0 {
            self.losses = 0;
        }
        self.losses = self.losses.saturating_add(1);
        if self.losses < REPORTED_LOSSES {
            return Ok(());
        }
        let (stream, ack_floor) = (&info.stream_name, info.ack_floor.stream_sequence);
        Err(Failure::Unavailable(format!(
            "the connection to NATS is lost repeatedly, and no message after sequence {ack_floor} gets acknowledged: check the network, \
             and the next messages for a header that is not UTF-8, or whose name has a space or is not ASCII. Remove such a message with \
             `nats stream rmm {stream}`"
        )))
    }
}
