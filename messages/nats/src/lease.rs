//! What a reader watches during a lease, a period in which its process is the only reader: whether deliveries
//! may be out of order, and whether the connection breaks at the same message each time.

use async_nats::jetstream::consumer::Info;
use unanimo_messages::broker::Failure;

/// Detects whether deliveries may be out of order. The server numbers its deliveries, including redeliveries.
#[derive(Debug, Default)]
pub(crate) struct Order {
    last: Option<u64>,
    /// False if an earlier message may still arrive.
    pub(crate) is_intact: bool,
}

impl Order {
    /// The order of a lease that begins when every delivery up to this number is acknowledged. If the next
    /// number follows it, no earlier message can be missing, so the reader need not wait for its whole
    /// prefetch to find that out.
    pub(crate) fn after_acknowledged(last: u64) -> Self {
        Self {
            last: Some(last),
            is_intact: true,
        }
    }

    /// Checks the number of a delivery. A gap means that a delivery was lost in transit: the server will
    /// redeliver it after later messages.
    pub(crate) fn record(&mut self, number: u64) {
        let has_gap = self.last.is_some_and(|last| number != last + 1);
        self.is_intact &= !has_gap;
        self.last = Some(number);
    }
}

/// A stall is reported after this many connection losses without progress.
const REPORTED_LOSSES: u32 = 3;

/// Detects a message that breaks the connection at each delivery. The client closes its connection if it
/// cannot parse a header, and does not report the cause.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_in_deliveries_is_detected() {
        let mut order = Order::default();
        order.record(7);
        assert!(!order.is_intact, "another process may hold earlier messages");
        order.is_intact = true;
        order.record(8);
        assert!(order.is_intact);
        order.record(10);
        assert!(!order.is_intact);
    }

    #[test]
    fn only_the_next_delivery_continues_an_acknowledged_one() {
        for (number, is_intact) in [(7, false), (8, true), (9, false)] {
            let mut order = Order::after_acknowledged(7);
            order.record(number);
            assert_eq!(order.is_intact, is_intact, "{number}");
        }
    }
}
