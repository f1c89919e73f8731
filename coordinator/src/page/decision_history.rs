//! Merges the nodes' samples of decisions into one time series for the page.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use unanimo_proto::v1::DecisionSample;

/// The time span that the page draws.
const SPAN_MS: u64 = 5 * 60 * 1000;

/// The decisions of the last minutes, including those of nodes that have died since.
#[derive(Default)]
pub(super) struct DecisionHistory {
    /// By start time and node.
    samples: BTreeMap<(u64, u64), DecisionSample>,
}

impl DecisionHistory {
    pub(super) fn add(&mut self, node: u64, samples: &[DecisionSample]) {
        let samples = samples
            .iter()
            .map(|sample| ((sample.from_unix_ms, node), *sample));
        self.samples.extend(samples);
    }

    /// Drops the samples outside of the span that ends at this time.
    pub(super) fn forget(&mut self, now_unix_ms: u64) {
        let shown = now_unix_ms.saturating_sub(SPAN_MS)..=now_unix_ms;
        self.samples.retain(|(from, _), _| shown.contains(from));
    }

    /// The samples as JSON, the oldest first.
    pub(super) fn object(&self) -> Value {
        let samples = self.samples.values().map(|sample| {
            json!({
                "from_unix_ms": sample.from_unix_ms,
                "seconds": sample.seconds,
                "committed": sample.committed,
                "aborted": sample.aborted,
                "median_us": sample.median_us,
                "p99_us": sample.p99_us,
            })
        });
        samples.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(from_unix_ms: u64, committed: u64) -> DecisionSample {
        DecisionSample {
            from_unix_ms,
            committed,
            ..Default::default()
        }
    }

    #[test]
    fn samples_of_a_dead_node_are_kept_until_they_expire() {
        let mut history = DecisionHistory::default();
        history.add(1, &[sample(5_000, 7), sample(10_000, 8)]);
        // Another node leads, and repeats its samples in each status.
        for _ in 0..2 {
            history.add(2, &[sample(10_000, 1), sample(15_000, 9)]);
        }
        history.forget(5_001 + SPAN_MS);
        let shown = history.object();
        let samples = shown.as_array().unwrap().iter();
        let committed: Vec<_> = samples
            .filter_map(|sample| sample["committed"].as_u64())
            .collect();
        assert_eq!(committed, [8, 1, 9]);
    }
}
