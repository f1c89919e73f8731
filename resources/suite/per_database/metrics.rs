//! Waits for the values that an adapter's sweep exports.

use std::collections::BTreeMap;

use metrics_util::debugging::DebugValue;
use unanimo_harness::{TestMetrics, retry_until_ok};

/// Waits until the value of a gauge or counter satisfies the condition.
pub(crate) async fn wait_for_metric(metrics: &TestMetrics, name: &str, condition: impl Fn(f64) -> bool) {
    wait_for_snapshot(metrics, |values| {
        values.get(name).is_some_and(|value| condition(*value))
    })
    .await;
}

/// Waits until one snapshot has these values. A zero alone proves nothing, because a snapshot resets all
/// gauges.
pub(crate) async fn wait_for_metrics(metrics: &TestMetrics, expected: [(&str, f64); 2]) {
    wait_for_snapshot(metrics, |values| {
        expected
            .iter()
            .all(|(name, value)| values.get(*name) == Some(value))
    })
    .await;
}

async fn wait_for_snapshot(metrics: &TestMetrics, condition: impl Fn(&BTreeMap<String, f64>) -> bool) {
    retry_until_ok("the expected metrics", async || {
        let all = metrics.snapshotter().snapshot().into_vec().into_iter();
        let values = all.filter_map(|(key, _, _, value)| match value {
            DebugValue::Gauge(value) => Some((key.key().name().to_owned(), value.into_inner())),
            DebugValue::Counter(count) => Some((key.key().name().to_owned(), count as f64)),
            DebugValue::Histogram(_) => None,
        });
        let values = values.collect();
        condition(&values).then_some(()).ok_or(values)
    })
    .await;
}
