//! The metrics of this crate, in addition to those of the participant.
//! `docs/reference/participant-metrics.md` explains them, and a test compares that page with this list.

use std::time::Duration;

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};
use unanimo_participant::ParticipantId;

const PREPARED: &str = "unanimo_postgres_prepared_transactions";
const OLDEST: &str = "unanimo_postgres_oldest_prepared_seconds";
const LOST: &str = "unanimo_postgres_lost_promises";
const REAPPEARED: &str = "unanimo_postgres_reappeared_transactions";
const FAILED_SWEEPS: &str = "unanimo_postgres_failed_sweeps_total";

#[cfg(test)]
const ALL: [&str; 5] = [PREPARED, OLDEST, LOST, REAPPEARED, FAILED_SWEEPS];

/// The metrics of one participant.
pub(crate) struct Metrics {
    prepared: Gauge,
    oldest: Gauge,
    lost: Gauge,
    reappeared: Gauge,
    failed_sweeps: Counter,
}

impl Metrics {
    pub(crate) fn new(participant: &ParticipantId) -> Self {
        describe_gauge!(
            PREPARED,
            Unit::Count,
            "Transactions that wait for their decision at the server, prepared or reserved."
        );
        describe_gauge!(
            OLDEST,
            Unit::Seconds,
            "Age of the oldest prepared transaction or reservation, or 0. A prepared transaction keeps its locks, and holds back VACUUM."
        );
        describe_gauge!(
            LOST,
            Unit::Count,
            "Promises that the server has lost. Alert if nonzero."
        );
        describe_gauge!(
            REAPPEARED,
            Unit::Count,
            "Orphaned prepared transactions or reservations. Alert if nonzero."
        );
        describe_counter!(
            FAILED_SWEEPS,
            Unit::Count,
            "Failed checks of the promises. The gauges keep their last values."
        );
        let name = participant.to_string();
        let metrics = Self {
            prepared: gauge!(PREPARED, "participant" => name.clone()),
            oldest: gauge!(OLDEST, "participant" => name.clone()),
            lost: gauge!(LOST, "participant" => name.clone()),
            reappeared: gauge!(REAPPEARED, "participant" => name.clone()),
            failed_sweeps: counter!(FAILED_SWEEPS, "participant" => name),
        };
        metrics.lost.set(0.0);
        metrics.reappeared.set(0.0);
        metrics
    }

    pub(crate) fn failed_sweeps(&self) -> &Counter {
        &self.failed_sweeps
    }

    #[allow(
        clippy::cast_precision_loss,
        reason = "a gauge is a float, and counts stay far below 2^53"
    )]
    pub(crate) fn set(&self, prepared: usize, oldest: Duration, lost: usize, reappeared: usize) {
        self.prepared.set(prepared as f64);
        self.oldest.set(oldest.as_secs_f64());
        self.lost.set(lost as f64);
        self.reappeared.set(reappeared as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operations_page_names_exactly_the_exported_metrics() {
        let page = concat!(
            include_str!("../../../docs/reference/metrics.md"),
            include_str!("../../../docs/reference/participant-metrics.md")
        );
        let quoted = page.split('`').skip(1).step_by(2);
        let mut named: Vec<&str> = quoted
            .filter(|name| name.starts_with("unanimo_postgres_"))
            .collect();
        let mut all = ALL.to_vec();
        named.sort_unstable();
        all.sort_unstable();
        assert_eq!(named, all);
    }
}
