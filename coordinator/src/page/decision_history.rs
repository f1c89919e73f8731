//! Merges the nodes' samples of decisions into one time series for the page.
//!
//! Two nodes have a sample of the interval in which the leader changed, and a leader that is killed takes the
//! end of its last sample with it. So an interval has the decisions of all nodes, and the time that their
//! samples cover. An interval without any sample is unknown, not empty.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use unanimo_proto::v1::DecisionSample;

/// The time span that the page draws.
const SPAN_MS: u64 = 5 * 60 * 1000;

/// The decisions of the last minutes, including those of nodes that have died since.
#[derive(Default)]
pub(super) struct DecisionHistory {
    /// By start time and node.
    samples: BTreeMap<u64, BTreeMap<u64, DecisionSample>>,
}

impl DecisionHistory {
    /// Replaces an earlier state of the same sample.
    pub(super) fn add(&mut self, node: u64, sample: &DecisionSample) {
        self.samples
            .entry(sample.from_unix_ms)
            .or_default()
            .insert(node, *sample);
    }

    /// Drops the samples outside of the span that ends at this time.
    pub(super) fn forget(&mut self, now_unix_ms: u64) {
        let shown = now_unix_ms.saturating_sub(SPAN_MS)..=now_unix_ms;
        self.samples.retain(|from, _| shown.contains(from));
    }

    /// The intervals as JSON, the oldest first.
    pub(super) fn object(&self) -> Value {
        let intervals = self.samples.iter().map(|(from_unix_ms, by_node)| {
            let all = |field: fn(&DecisionSample) -> u64| by_node.values().map(field);
            let seconds = all(|sample| sample.seconds.into()).max().unwrap_or_default();
            let led = all(|sample| sample.led_ms.into());
            json!({
                "from_unix_ms": from_unix_ms,
                "seconds": seconds,
                // A paused leader and its successor both count the same time.
                "covered_ms": led.sum::<u64>().min(seconds * 1000),
                "committed": all(|sample| sample.committed).sum::<u64>(),
                "aborted": all(|sample| sample.aborted).sum::<u64>(),
                // Quantiles cannot be added, but the largest is a bound for all samples together.
                "median_us": all(|sample| sample.median_us).max(),
                "p99_us": all(|sample| sample.p99_us).max(),
            })
        });
        intervals.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_leader_does_not_change_the_rate() {
        let mut history = DecisionHistory::default();
        // Node 1 is killed, and node 2 repeats its first sample as it grows.
        for (node, from_unix_ms, led_ms) in [
            (1, 0, 5000),
            (1, 5_000, 5000),
            (1, 10_000, 1000),
            (2, 10_000, 500),
            (2, 10_000, 2000),
            (2, 15_000, 4000),
        ] {
            let sample = DecisionSample {
                from_unix_ms,
                seconds: 5,
                committed: u64::from(led_ms) / 10,
                led_ms,
                ..Default::default()
            };
            history.add(node, &sample);
        }
        history.forget(1 + SPAN_MS);
        let shown = history.object();
        let intervals = shown.as_array().unwrap().iter();
        let counts = intervals.map(|one| ["committed", "covered_ms"].map(|name| one[name].as_u64().unwrap()));
        assert_eq!(
            counts.collect::<Vec<_>>(),
            [[500, 5000], [300, 3000], [400, 4000]]
        );
    }
}
