//! The metrics of one test.

use std::collections::BTreeMap;

use metrics_util::MetricKind;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Records the metrics of one test. The test and all its tasks run on one thread, so the metrics of other
/// tests are not counted.
///
/// Every reading takes a snapshot, which resets all metrics, also those of the other kinds.
pub struct TestMetrics {
    snapshotter: Snapshotter,
    prefix: String,
    /// Uninstalls the recorder at the end of the test.
    _guard: metrics::LocalRecorderGuard<'static>,
}

impl TestMetrics {
    /// Installs a recorder on this thread. The readings leave out `prefix`, such as `unanimo_coordinator_`.
    pub fn start(prefix: &str) -> Self {
        let recorder = Box::leak(Box::new(DebuggingRecorder::new()));
        Self {
            snapshotter: recorder.snapshotter(),
            prefix: prefix.to_owned(),
            _guard: metrics::set_default_local_recorder(recorder),
        }
    }

    /// The source of snapshots, for a test that needs several kinds of metrics from the same one.
    pub fn snapshotter(&self) -> &Snapshotter {
        &self.snapshotter
    }

    /// The increments of counters since the last snapshot, by `name{label=value,…}`.
    pub fn counter_deltas(&self) -> BTreeMap<String, u64> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match value {
            DebugValue::Counter(count) if count > 0 => Some((text(key.key(), &self.prefix), count)),
            _ => None,
        })
        .collect()
    }

    /// All gauges. A gauge that was not set since the last snapshot is 0.
    pub fn gauges(&self) -> BTreeMap<String, f64> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match (key.kind(), value) {
            (MetricKind::Gauge, DebugValue::Gauge(value)) => Some((text(key.key(), &self.prefix), value.0)),
            _ => None,
        })
        .collect()
    }

    /// The values that histograms recorded since the last snapshot.
    pub fn histograms(&self) -> BTreeMap<String, Vec<f64>> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match value {
            DebugValue::Histogram(values) => Some((
                text(key.key(), &self.prefix),
                values.into_iter().map(|value| value.0).collect(),
            )),
            _ => None,
        })
        .collect()
    }
}

/// The metric as `name{label=value,…}`, without the prefix and without the `participant` label.
fn text(key: &metrics::Key, prefix: &str) -> String {
    let mut labels: Vec<String> = key
        .labels()
        .filter(|label| label.key() != "participant")
        .map(|label| format!("{}={}", label.key(), label.value()))
        .collect();
    labels.sort();
    let name = key.name().trim_start_matches(prefix);
    format!("{name}{{{}}}", labels.join(","))
}

/// Counters that are expected to have risen by one each.
pub fn once(names: &[&str]) -> BTreeMap<String, u64> {
    names.iter().map(|name| ((*name).to_owned(), 1)).collect()
}
