//! The horizon of the table: cluster time (R8), and the watermark below which transactions are closed (R7).

use crate::{Timestamp, TransactionId};

/// Cluster time and watermark (R7), which only rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Horizon {
    /// Cluster time. It never advances past a majority's clocks, and runs at most
    /// 1/[`CATCH_UP`](super::CATCH_UP) faster than the leaders' monotonic clocks, so no wall clock can make
    /// it jump (R8).
    pub time: Timestamp,
    /// Transactions with smaller ids are closed: the table accepts no decision for them, and forgets records
    /// that no member needs.
    pub watermark: TransactionId,
}

impl Horizon {
    /// Whether the transaction is closed.
    pub fn has_closed(&self, transaction: TransactionId) -> bool {
        transaction < self.watermark
    }

    /// The watermark for messages to participants; none before the cluster has a time.
    pub fn known_watermark(self) -> Option<TransactionId> {
        (self != Self::default()).then_some(self.watermark)
    }

    pub(super) fn highest(self, other: Self) -> Self {
        Self {
            time: self.time.max(other.time),
            watermark: self.watermark.max(other.watermark),
        }
    }
}

impl Default for Horizon {
    fn default() -> Self {
        let time = Timestamp::default();
        Self {
            time,
            watermark: TransactionId::first_at(time),
        }
    }
}
