//! Statistics over slices of time: throughput, latency and resource usage of one payment mode.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::system::counters::{Counters, ResourceUsage};

/// Variants are measured alternately, because a machine's speed changes within minutes. A turn measures each
/// variant once.
#[derive(Clone, Copy, Debug)]
pub struct Turns {
    /// Number of turns: figures are medians over them.
    pub count: usize,
    /// Time for each variant in each turn.
    pub duration: Duration,
}

/// The measurements of one slice: an uninterrupted interval of load in one payment mode.
pub(crate) struct Slice {
    /// Payments a second.
    pub(crate) per_second: f64,
    /// In microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Committed payments, including those of the warm-up, because `used` covers the warm-up, too.
    pub(crate) committed: u64,
    pub(crate) refused: u64,
    /// Resource usage until the last decision was delivered.
    pub(crate) used: Counters,
}

impl Slice {
    /// Checks that the payments were acknowledged after forced writes. Applies only at one in flight, where
    /// group commit has no effect.
    pub(crate) fn check_forced(&self) -> Result<(), String> {
        let (syncs, committed) = (
            self.used.processes.values().map(|used| used.syncs).sum::<u64>(),
            self.committed,
        );
        match syncs >= committed {
            true => Ok(()),
            false => Err(format!(
                "{committed} single payments made only {syncs} forced writes, so they are not durable"
            )),
        }
    }

    /// The median latency, in microseconds.
    pub(crate) fn median_us(&self) -> f64 {
        self.latencies.value_at_quantile(0.5) as f64
    }
}

/// Results of one payment mode at one point. Rates and latencies are medians over the slices.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// Committed payments.
    #[serde(rename = "made")]
    pub committed: u64,
    /// Payments that were refused or aborted, or that timed out.
    pub refused: u64,
    /// Payments a second.
    pub per_second: f64,
    /// Latencies.
    pub latency_us: Latency,
    /// Entries in Raft's log for each payment.
    pub raft_entries: f64,
    /// Forced writes of all processes for each payment.
    pub syncs: f64,
    /// Bytes written to the disk for each payment, including preallocated files.
    pub written_bytes: Option<f64>,
    /// Resource usage of each process.
    pub processes: BTreeMap<String, Cost>,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Latency {
    /// 50th percentile.
    pub p50: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// The highest latency in any slice.
    pub max: f64,
}

/// Resource usage of one process.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Cost {
    /// CPU seconds for a thousand payments.
    pub cpu_seconds_per_1000: f64,
    /// Forced writes for each payment.
    pub syncs: f64,
    /// Resident memory at the end of the last slice.
    pub resident_mib: f64,
}

impl Figures {
    /// Aggregates one or more slices.
    pub(crate) fn of(slices: &[Slice]) -> Self {
        let committed = slices.iter().map(|slice| slice.committed).sum::<u64>();
        let mut used = slices[0].used.clone();
        for slice in &slices[1..] {
            used.add(&slice.used);
        }
        let syncs = used.processes.values().map(|used| used.syncs).sum::<u64>();
        let cost = |(name, used): (&String, &ResourceUsage)| (name.clone(), Cost::of(used, committed));
        Self {
            committed,
            refused: slices.iter().map(|slice| slice.refused).sum(),
            per_second: median(slices.iter().map(|slice| slice.per_second)),
            latency_us: Latency::of(slices.iter().map(|slice| &slice.latencies)),
            raft_entries: used.raft_entries as f64 / committed as f64,
            syncs: syncs as f64 / committed as f64,
            written_bytes: used
                .written_bytes
                .map(|written| written as f64 / committed as f64),
            processes: used.processes.iter().map(cost).collect(),
        }
    }

    /// CPU seconds for a thousand payments, of all processes whose name has this prefix.
    pub fn cpu_seconds_per_1000(&self, name: &str) -> f64 {
        self.costs(name).map(|cost| cost.cpu_seconds_per_1000).sum()
    }

    fn costs(&self, name: &str) -> impl Iterator<Item = &Cost> {
        let named = self
            .processes
            .iter()
            .filter(move |(process, _)| process.starts_with(name));
        named.map(|(_, cost)| cost)
    }
}

impl Latency {
    fn of<'a>(slices: impl Iterator<Item = &'a Histogram<u64>> + Clone) -> Self {
        let quantile = |share| median(slices.clone().map(|slice| slice.value_at_quantile(share) as f64));
        Self {
            p50: quantile(0.5),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: slices.clone().map(Histogram::max).max().unwrap_or_default() as f64,
        }
    }
}

impl Cost {
    fn of(used: &ResourceUsage, committed: u64) -> Self {
        let each = |sum: f64| sum / committed as f64;
        Self {
            cpu_seconds_per_1000: each(used.cpu_seconds * 1000.0),
            syncs: each(used.syncs as f64),
            resident_mib: used.resident_bytes as f64 / f64::from(1 << 20),
        }
    }
}

/// The median; the mean of the middle two for an even number, and NaN for none.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        odd if odd % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

#[cfg(test)]
mod tests {
    use crate::load::empty_histogram;

    use super::*;

    #[test]
    fn median_of_odd_even_and_empty_input() {
        assert_eq!(median([9.0, 1.0, 3.0].into_iter()), 3.0);
        assert_eq!(median([9.0, 1.0, 3.0, 4.0].into_iter()), 3.5);
        assert!(median(std::iter::empty()).is_nan());
    }

    fn slice(per_second: f64, latency_us: u64, committed: u64) -> Slice {
        let mut latencies = empty_histogram();
        latencies.record_n(latency_us, 99).unwrap();
        latencies.record(latency_us * 10).unwrap();
        let used = |cpu_seconds, syncs| ResourceUsage {
            cpu_seconds,
            syncs,
            resident_bytes: 3 << 20,
        };
        let processes = [
            ("bank-00", used(1.0, 20)),
            ("bank-01", used(2.0, 30)),
            ("load", used(4.0, 0)),
        ];
        Slice {
            per_second,
            latencies,
            committed,
            refused: 1,
            used: Counters {
                raft_entries: 2 * committed,
                written_bytes: Some(4096 * committed),
                processes: processes.map(|(name, used)| (name.to_owned(), used)).into(),
            },
        }
    }

    #[test]
    fn single_payments_need_a_forced_write_each() {
        assert_eq!(slice(1.0, 1, 50).check_forced(), Ok(()));
        assert!(slice(1.0, 1, 51).check_forced().is_err());
    }

    #[test]
    fn rates_are_medians_and_costs_are_shared_by_all_payments() {
        let slices = [
            slice(500.0, 100, 50),
            slice(100.0, 300, 10),
            slice(400.0, 200, 40),
        ];
        let figures = Figures::of(&slices);
        assert_eq!((figures.committed, figures.refused), (100, 3));
        assert_eq!(figures.per_second, 400.0);
        assert_eq!(figures.latency_us.p50, 200.0);
        assert!((figures.latency_us.max - 3000.0).abs() < 3.0);
        assert_eq!(figures.raft_entries, 2.0);
        assert_eq!(figures.syncs, 1.5);
        assert_eq!(figures.cpu_seconds_per_1000("bank"), 90.0);
        let bank = figures.processes["bank-01"];
        assert_eq!((bank.syncs, bank.resident_mib), (0.9, 3.0));
        assert_eq!(figures.written_bytes, Some(4096.0));
    }
}
