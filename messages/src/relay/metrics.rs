//! The metrics of the relay. A test checks that the readme documents exactly these metrics.

use std::time::SystemTime;

use metrics::{
    Counter, Gauge, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram,
};

const ACTIVE: &str = "unanimo_relay_active";
const CONFIRMED: &str = "unanimo_relay_confirmed_total";
const REFUSED: &str = "unanimo_relay_refused_total";
const DELAY: &str = "unanimo_relay_delay_seconds";
const UNAVAILABLE: &str = "unanimo_relay_unavailable_topics";
const STOPPED: &str = "unanimo_relay_stopped_keys";

#[cfg(test)]
const ALL: [&str; 6] = [ACTIVE, CONFIRMED, REFUSED, DELAY, UNAVAILABLE, STOPPED];

pub(crate) struct RelayMetrics {
    active: Gauge,
    confirmed: Counter,
    refused: Counter,
    delay: Histogram,
    unavailable: Gauge,
    stopped: Gauge,
}

impl RelayMetrics {
    pub(crate) fn new() -> Self {
        describe_gauge!(
            ACTIVE,
            Unit::Count,
            "1 while this relay works on the outbox, and 0 while it stands by."
        );
        describe_counter!(CONFIRMED, Unit::Count, "Messages that the broker has confirmed.");
        describe_counter!(
            REFUSED,
            Unit::Count,
            "Messages that the broker has refused permanently."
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
        let metrics = Self {
            active: gauge!(ACTIVE),
            confirmed: counter!(CONFIRMED),
            refused: counter!(REFUSED),
            delay: histogram!(DELAY),
            unavailable: gauge!(UNAVAILABLE),
            stopped: gauge!(STOPPED),
        };
        metrics.active.set(0.0);
        metrics
    }

    /// Sets whether this relay is active. If it is not, another relay may be active, so the gauges of unavailable topics and
    /// stopped keys are reset.
    pub(crate) fn set_active(&self, is_active: bool) {
        self.active.set(f64::from(u8::from(is_active)));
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

    pub(crate) fn set_unavailable(&self, topics: usize) {
        self.unavailable.set(topics as f64);
    }

    pub(crate) fn set_stopped(&self, keys: u64) {
        self.stopped.set(keys as f64);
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
    fn the_readme_names_exactly_the_exported_metrics() {
        let page = include_str!("../../README.md");
        let quoted = page.split('`').skip(1).step_by(2);
        let mut named: Vec<&str> = quoted.filter(|name| name.starts_with("unanimo_relay_")).collect();
        let mut all = ALL.to_vec();
        named.sort_unstable();
        all.sort_unstable();
        assert_eq!(named, all);
    }
}
