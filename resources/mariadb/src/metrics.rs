//! The metrics of this crate, in addition to those of the participant.
//! `docs/reference/participant-metrics.md` explains them, and a test compares that page with this list.

use std::time::Duration;

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};
use unanimo_participant::ParticipantId;

const PROMISES: &str = "unanimo_mariadb_promises";
const OLDEST: &str = "unanimo_mariadb_oldest_promise_seconds";
const LOST: &str = "unanimo_mariadb_lost_promises";
const REAPPEARED: &str = "unanimo_mariadb_reappeared_transactions";
const FAILED_SWEEPS: &str = "unanimo_mariadb_failed_sweeps_total";
const STRAY_COMMITS: &str = "unanimo_mariadb_stray_commits_total";

#[cfg(test)]
const ALL: [&str; 6] = [STRAY_COMMITS, PROMISES, OLDEST, LOST, REAPPEARED, FAILED_SWEEPS];

/// The metrics of one participant.
pub(crate) struct Metrics {
    promises: Gauge,
    oldest: Gauge,
    lost: Gauge,
    reappeared: Gauge,
    failed_sweeps: Counter,
}

impl Metrics {
    pub(crate) fn new(participant: &ParticipantId) -> Self {
        describe_gauge!(
            PROMISES,
            Unit::Count,
            "Transactions that wait for their decision at the server: reservations, or prepared XA branches."
        );
        describe_gauge!(
            OLDEST,
            Unit::Seconds,
            "Time since this process first listed the oldest reservation or prepared XA branch, or 0. An XA branch keeps its locks."
        );
        describe_gauge!(
            LOST,
            Unit::Count,
            "Promises that the server has lost. Alert if nonzero."
        );
        describe_gauge!(
            REAPPEARED,
            Unit::Count,
            "Ended promises that have reappeared at the server. Alert if nonzero."
        );
        describe_counter!(
            FAILED_SWEEPS,
            Unit::Count,
            "Failed checks of the promises. The gauges keep their last values."
        );
        describe_counter!(
            STRAY_COMMITS,
            Unit::Count,
            "Calls of reserve that have ended their SQL transaction. Their committed changes stay. Alert if it rises."
        );
        let name = participant.to_string();
        counter!(STRAY_COMMITS, "participant" => name.clone()).increment(0);
        let metrics = Self {
            promises: gauge!(PROMISES, "participant" => name.clone()),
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
    pub(crate) fn set(&self, promises: usize, oldest: Duration, lost: usize, reappeared: usize) {
        self.promises.set(promises as f64);
        self.oldest.set(oldest.as_secs_f64());
        self.lost.set(lost as f64);
        self.reappeared.set(reappeared as f64);
    }
}

pub(crate) fn count_stray_commit(participant: &ParticipantId) {
    counter!(STRAY_COMMITS, "participant" => participant.to_string()).increment(1);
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
            .filter(|name| name.starts_with("unanimo_mariadb_"))
            .collect();
        let mut all = ALL.to_vec();
        named.sort_unstable();
        all.sort_unstable();
        assert_eq!(named, all);
    }
}
