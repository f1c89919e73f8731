//! Measures how long transactions have been active, for the gauges.

use std::time::Duration;

use tokio::time::Instant;

use crate::driver::Driver;

/// Ages of the oldest active transactions on this leader.
pub(crate) struct Ages {
    /// Age of the oldest transaction that is voting or deciding. 0 if there is none.
    pub(crate) in_flight: Duration,
    /// Age of the oldest transaction that waits for acknowledgements. 0 if there is none.
    pub(crate) completing: Duration,
}

impl Driver {
    pub(crate) fn ages(&self) -> Ages {
        let (mut in_flight, mut completing): (Option<Instant>, Option<Instant>) = (None, None);
        for active in self.shared.leader.running().values() {
            let is_later = |oldest: Option<Instant>| oldest.is_some_and(|oldest| oldest <= active.started);
            // Skips transactions that cannot be the oldest. That covers most of them, because the map is
            // sorted by id, and so roughly by age. The scan has to be short, because it blocks new
            // transactions.
            if is_later(in_flight) && is_later(completing) {
                continue;
            }
            let oldest = match active.answer.get() {
                None => &mut in_flight,
                Some(_) => &mut completing,
            };
            if !is_later(*oldest) {
                *oldest = Some(active.started);
            }
        }
        let age = |oldest: Option<Instant>| oldest.map_or(Duration::ZERO, |started| started.elapsed());
        Ages {
            in_flight: age(in_flight),
            completing: age(completing),
        }
    }
}
