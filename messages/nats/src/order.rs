//! Detects whether deliveries may be out of order within a lease, a period in which this process is the only
//! reader.

/// The state of the check. The server numbers its deliveries, including redeliveries.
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
