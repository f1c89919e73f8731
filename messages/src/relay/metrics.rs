//! The metrics of the relay. A test checks that docs/reference/message-metrics.md lists exactly these
//! metrics.

use std::time::SystemTime;

use metrics::{
    Counter, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use crate::gauge_share::GaugeShare;

const ACTIVE: &str = "unanimo_relay_active";
const CONFIRMED: &str = "unanimo_relay_confirmed_total";
const REFUSED: &str = "unanimo_relay_refused_total";
const FAILED: &str = "unanimo_relay_failed_sessions_total";
const DELAY: &str = "unanimo_relay_delay_seconds";
const UNAVAILABLE: &str = "unanimo_relay_unavailable_topics";
const STOPPED: &str = "unanimo_relay_stopped_keys";

#[cfg(test)]
const ALL: [&str; 7] = [ACTIVE, CONFIRMED, REFUSED, FAILED, DELAY, UNAVAILABLE, STOPPED];

pub(crate) struct RelayMetrics {
    active: GaugeShare,
    confirmed: Counter,
    refused: Counter,
    failed: Counter,
    delay: Histogram,
    unavailable: GaugeShare,
    stopped: GaugeShare,
}

impl RelayMetrics {
    pub(crate) fn new() -> Self {
        describe_gauge!(
            ACTIVE,
            Unit::Count,
            "Active relays in this process; standbys do not count."
        );
        describe_counter!(CONFIRMED, Unit::Count, "Messages that the broker has confirmed.");
        describe_counter!(
            REFUSED,
            Unit::Count,
            "Messages that the broker has refused permanently."
        );
        describe_counter!(
            FAILED,
            Unit::Count,
            "Database sessions of a relay that have failed or could not be opened."
        );
        describe_histogram!(
            DELAY,
            Unit::Seconds,
            "From writing a message to the outbox until the broker's confirmation, by the clocks of the database and the relay."
        );
        describe_gauge!(
            UNAVAILABLE,
            Unit::Count,
            "Topics whose messages wait because the broker is unavailable."
        );
        describe_gauge!(STOPPED, Unit::Count, "Keys whose messages wait for an operator.");
        Self {
            active: GaugeShare::new(gauge!(ACTIVE)),
            confirmed: counter!(CONFIRMED),
            refused: counter!(REFUSED),
            failed: counter!(FAILED),
            delay: histogram!(DELAY),
            unavailable: GaugeShare::new(gauge!(UNAVAILABLE)),
            stopped: GaugeShare::new(gauge!(STOPPED)),
        }
    }

    /// Sets whether this relay is active. If it is not, another relay may be active, so the gauges of
    /// unavailable topics and stopped keys are reset.
    pub(crate) fn set_active(&self, is_active: bool) {
        self.active.set(is_active.into());
        if !is_active {
            self.set_unavailable(0);
            self.set_stopped(0);
        }
    }

    /// Records that the broker has confirmed a message that entered the outbox at `written`.
    pub(crate) fn confirm(&self, written: SystemTime) {
        self.confirmed.increment(1);
        self.delay.record(written.elapsed().unwrap_or_default());
    }

    pub(crate) fn refuse(&self) {
        self.refused.increment(1);
    }

    pub(crate) fn count_failed_session(&self) {
        self.failed.increment(1);
    }

    pub(crate) fn set_unavailable(&self, topics: usize) {
        self.unavailable.set(topics as u64);
    }

    pub(crate) fn set_stopped(&self, keys: u64) {
        self.stopped.set(keys);
    }
}

#[cfg(test)]
mod tests {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    #[test]
    fn a_relay_that_stands_by_shows_no_waiting_messages() {
        let recorder = DebuggingRecorder::new();
        let _here = ::metrics::set_default_local_recorder(&recorder);
        let metrics = RelayMetrics::new();
        metrics.set_active(true);
        metrics.set_unavailable(2);
        metrics.set_stopped(1);
        metrics.set_active(false);
        let values = recorder.snapshotter().snapshot().into_vec().into_iter();
        let mut gauges = values.filter(|(.., value)| matches!(value, DebugValue::Gauge(_)));
        assert!(gauges.all(|(.., value)| value == DebugValue::Gauge(0.0_f64.into())));
    }

    #[test]
    fn a_second_relay_does_not_overwrite_the_gauges_of_the_first() {
        let recorder = DebuggingRecorder::new();
        let _here = ::metrics::set_default_local_recorder(&recorder);
        let first = RelayMetrics::new();
        first.set_active(true);
        first.set_unavailable(1);
        first.set_stopped(1);
        RelayMetrics::new().set_active(false);
        let values = recorder.snapshotter().snapshot().into_vec().into_iter();
        let ones = values.filter(|(.., value)| *value == DebugValue::Gauge(1.0_f64.into()));
        assert_eq!(ones.count(), 3);
    }

    #[test]
    fn the_manual_names_exactly_the_exported_metrics() {
        let page = include_str!("../../../docs/reference/message-metrics.md");
        let quoted = page.split('`').skip(1).step_by(2);
        let mut named: Vec<&str> = quoted.filter(|name| name.starts_with("unanimo_relay_")).collect();
        let mut all = ALL.to_vec();
        named.sort_unstable();
        all.sort_unstable();
        assert_eq!(named, all);
    }
}
