//! The metrics of one test. Tests of other crates include this file, too.

use std::collections::BTreeMap;

use metrics_util::MetricKind;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Records the metrics of one test. The test and all its tasks run on one thread, so the metrics of other
/// tests are not counted.
pub(crate) struct TestMetrics {
    snapshotter: Snapshotter,
    /// Uninstalls the recorder at the end of the test.
    _guard: metrics::LocalRecorderGuard<'static>,
}

impl TestMetrics {
    /// Installs a recorder on this thread.
    pub(crate) fn start() -> Self {
        let recorder = Box::leak(Box::new(DebuggingRecorder::new()));
        Self {
            snapshotter: recorder.snapshotter(),
            _guard: metrics::set_default_local_recorder(recorder),
        }
    }

    /// The increments of counters since the last snapshot, by `name{label=value,…}`.
    pub(crate) fn counter_deltas(&self) -> BTreeMap<String, u64> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match value {
            DebugValue::Counter(count) if count > 0 => Some((text(key.key()), count)),
            _ => None,
        })
        .collect()
    }

    /// All gauges. A gauge that was not set since the last snapshot is 0.
    pub(crate) fn gauges(&self) -> BTreeMap<String, f64> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match (key.kind(), value) {
            (MetricKind::Gauge, DebugValue::Gauge(value)) => Some((text(key.key()), value.0)),
            _ => None,
        })
        .collect()
    }

    /// The values that histograms recorded since the last snapshot.
    pub(crate) fn histograms(&self) -> BTreeMap<String, Vec<f64>> {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        all.filter_map(|(key, _, _, value)| match value {
            DebugValue::Histogram(values) => {
                Some((text(key.key()), values.into_iter().map(|value| value.0).collect()))
            }
            _ => None,
        })
        .collect()
    }
}

/// The metric as `name{label=value,…}`, without the prefix of the crate and without the `participant` label.
fn text(key: &metrics::Key) -> String {
    let mut labels: Vec<String> = key
        .labels()
        .filter(|label| label.key() != "participant")
        .map(|label| format!("{}={}", label.key(), label.value()))
        .collect();
    labels.sort();
    let prefix = concat!(env!("CARGO_PKG_NAME"), "_").replace('-', "_");
    let name = key.name().trim_start_matches(&prefix);
    format!("{name}{{{}}}", labels.join(","))
}

/// Counters that are expected to have risen by one each.
pub(crate) fn once(names: &[&str]) -> BTreeMap<String, u64> {
    names.iter().map(|name| ((*name).to_owned(), 1)).collect()
}
