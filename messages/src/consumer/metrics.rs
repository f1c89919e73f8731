//! The metrics of a consumer, with its name as a label. A test checks that docs/reference/message-metrics.md
//! lists exactly these metrics.

use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{
    Counter, Gauge, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge,
    histogram,
};

use crate::gauge_share::GaugeShare;
use crate::inbox::REPEATED;

const HANDLED: &str = "unanimo_consumer_handled_total";
const FAILED: &str = "unanimo_consumer_failed_attempts_total";
const SET_ASIDE: &str = "unanimo_consumer_set_aside_total";
const AGE: &str = "unanimo_consumer_age_seconds";
const BLOCKED: &str = "unanimo_consumer_blocked_keys";
const STALLED: &str = "unanimo_consumer_stalled_messages";
const UNAVAILABLE: &str = "unanimo_consumer_broker_unavailable";

#[cfg(test)]
const ALL: [&str; 8] = [
    HANDLED,
    REPEATED,
    FAILED,
    SET_ASIDE,
    AGE,
    BLOCKED,
    STALLED,
    UNAVAILABLE,
];

pub(super) struct ConsumerMetrics {
    handled: Counter,
    failed: Counter,
    set_aside: Counter,
    age: Histogram,
    blocked: Gauge,
    stalled: Gauge,
    unavailable: GaugeShare,
}

impl ConsumerMetrics {
    pub(super) fn new(consumer: &str) -> Self {
        describe_counter!(
            HANDLED,
            Unit::Count,
            "Messages whose handler has succeeded, including duplicates."
        );
        describe_counter!(REPEATED, Unit::Count, "Duplicates that the inbox detected.");
        describe_counter!(FAILED, Unit::Count, "Attempts of a handler that have failed.");
        describe_counter!(SET_ASIDE, Unit::Count, "Messages that became dead letters.");
        describe_histogram!(
            AGE,
            Unit::Seconds,
            "From a message's timestamp until its handler has succeeded, by the clocks of its producer and the consumer."
        );
        describe_gauge!(
            BLOCKED,
            Unit::Count,
            "Keys that are blocked by a dead letter, in all processes of the consumer. 0 after the consumer stops in this process."
        );
        describe_gauge!(
            STALLED,
            Unit::Count,
            "Messages that wait because the database is unavailable, or does not store them as dead letters."
        );
        describe_gauge!(
            UNAVAILABLE,
            Unit::Count,
            "Consumers with this name in this process that cannot receive from the broker."
        );
        let name = consumer.to_owned();
        // Created in advance, so that the metric is exported before the first duplicate.
        counter!(REPEATED, "consumer" => name.clone()).absolute(0);
        Self {
            handled: counter!(HANDLED, "consumer" => name.clone()),
            failed: counter!(FAILED, "consumer" => name.clone()),
            set_aside: counter!(SET_ASIDE, "consumer" => name.clone()),
            age: histogram!(AGE, "consumer" => name.clone()),
            blocked: gauge!(BLOCKED, "consumer" => name.clone()),
            stalled: gauge!(STALLED, "consumer" => name.clone()),
            unavailable: GaugeShare::new(gauge!(UNAVAILABLE, "consumer" => name)),
        }
    }

    /// Counts a handled message, and records its age.
    pub(super) fn handle(&self, created: SystemTime) {
        self.handled.increment(1);
        // The Unix epoch stands for an unknown time.
        if created != UNIX_EPOCH {
            self.age.record(created.elapsed().unwrap_or_default());
        }
    }

    pub(super) fn fail(&self) {
        self.failed.increment(1);
    }

    pub(super) fn set_aside(&self) {
        self.set_aside.increment(1);
    }

    /// Counts a message as stalled until the result is dropped.
    pub(super) fn stall(&self) -> GaugeShare {
        let share = GaugeShare::new(self.stalled.clone());
        share.set(1);
        share
    }

    pub(super) fn set_blocked(&self, keys: u64) {
        self.blocked.set(keys as f64);
    }

    pub(super) fn set_unavailable(&self, is_unavailable: bool) {
        self.unavailable.set(is_unavailable.into());
    }
}

impl Drop for ConsumerMetrics {
    /// Resets `blocked`, because the process may outlive its consumer, and the recorder would otherwise
    /// export its last value forever.
    fn drop(&mut self) {
        self.set_blocked(0);
    }
}

#[cfg(test)]
mod tests {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    #[test]
    fn a_stopped_consumer_shows_no_waiting_messages() {
        let recorder = DebuggingRecorder::new();
        let _here = ::metrics::set_default_local_recorder(&recorder);
        let metrics = ConsumerMetrics::new("billing");
        metrics.set_blocked(2);
        metrics.set_unavailable(true);
        drop(metrics);
        let values = recorder.snapshotter().snapshot().into_vec().into_iter();
        let mut gauges = values.filter(|(.., value)| matches!(value, DebugValue::Gauge(_)));
        assert!(gauges.all(|(.., value)| value == DebugValue::Gauge(0.0_f64.into())));
    }

    #[test]
    fn the_manual_names_exactly_the_exported_metrics() {
        let page = include_str!("../../../docs/reference/message-metrics.md");
        let quoted = page.split('`').skip(1).step_by(2);
        let mut named: Vec<&str> = quoted
            .filter(|name| name.starts_with("unanimo_consumer_"))
            .collect();
        let mut all = ALL.to_vec();
        named.sort_unstable();
        all.sort_unstable();
        assert_eq!(named, all);
    }
}
