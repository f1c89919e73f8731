//! Distributions of times.

use hdrhistogram::Histogram;
use serde::Serialize;

/// Quantiles of a distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Quantiles {
    /// 50th percentile.
    pub p50: f64,
    /// 99th percentile.
    pub p99: f64,
    /// The largest value observed.
    pub max: f64,
}

impl Quantiles {
    /// Quantiles of a histogram, divided by `unit`.
    pub(crate) fn of(histogram: &Histogram<u64>, unit: f64) -> Self {
        let at = |share| histogram.value_at_quantile(share) as f64 / unit;
        Self {
            p50: at(0.5),
            p99: at(0.99),
            max: histogram.max() as f64 / unit,
        }
    }
}

/// A histogram for microseconds up to ten minutes, or milliseconds up to a week, with three significant
/// digits.
pub(crate) fn new_histogram() -> Histogram<u64> {
    match Histogram::new_with_bounds(1, 600_000_000, 3) {
        Ok(histogram) => histogram,
        Err(error) => unreachable!("the bounds are constants: {error}"),
    }
}
