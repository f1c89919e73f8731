//! A gauge with several writers, such as two relays in one process. It shows the sum of their values.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::Gauge;

/// One writer's part of a gauge. Dropping it subtracts that part.
pub(crate) struct GaugeShare {
    gauge: Gauge,
    value: AtomicU64,
}

impl GaugeShare {
    pub(crate) fn new(gauge: Gauge) -> Self {
        // Some recorders export a gauge only after its first update.
        gauge.increment(0);
        Self {
            gauge,
            value: AtomicU64::new(0),
        }
    }

    pub(crate) fn set(&self, value: u64) {
        let previous = self.value.swap(value, Ordering::Relaxed);
        self.gauge.increment(value as f64 - previous as f64);
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
