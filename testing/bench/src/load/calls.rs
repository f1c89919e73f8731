//! Start and end times of payments.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;
use unanimo_core::{Decision, TransactionId};

/// Upper limit of recorded latencies, in microseconds.
const MAX_LATENCY_US: u64 = 120_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PaymentResult {
    /// Committed at every bank.
    Committed,
    /// Refused, without effect at any bank.
    Refused,
    /// The client gave up without an outcome.
    Unknown(TransactionId),
}

impl From<&Decision> for PaymentResult {
    fn from(decision: &Decision) -> Self {
        if decision.is_commit() {
            Self::Committed
        } else {
            Self::Refused
        }
    }
}

/// One answered payment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// The start time. In an open loop, the scheduled start time.
    pub(crate) began: Instant,
    /// Time of the reply.
    pub(crate) ended: Instant,
}

/// Results of payments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Calls {
    pub(crate) committed: Vec<Call>,
    /// Payments that were refused or aborted, and so have no effect.
    pub(crate) refused: Vec<Call>,
    /// Payments whose client gave up without an outcome. They may still have committed.
    pub(crate) unknown: Vec<TransactionId>,
}

impl Calls {
    pub(crate) fn record(&mut self, paid: PaymentResult, call: Call) {
        match paid {
            PaymentResult::Committed => self.committed.push(call),
            PaymentResult::Refused => self.refused.push(call),
            PaymentResult::Unknown(transaction) => self.unknown.push(transaction),
        }
    }

    /// Merges the results of another worker.
    pub(crate) fn add(&mut self, others: Self) {
        self.committed.extend(others.committed);
        self.refused.extend(others.refused);
        self.unknown.extend(others.unknown);
    }

    /// Number of payments whose client has not seen a commit.
    pub(crate) fn failed(&self) -> u64 {
        (self.refused.len() + self.unknown.len()) as u64
    }

    /// Microseconds until each payment failed. One without an outcome counts with the whole `timeout`.
    pub(crate) fn failure_latencies(&self, timeout: Duration) -> Histogram<u64> {
        let mut latencies = empty_histogram();
        let refused = self.refused.iter().map(|call| call.ended - call.began);
        for latency in refused.chain(self.unknown.iter().map(|_| timeout)) {
            latencies.saturating_record(microseconds(latency));
        }
        latencies
    }

    /// Throughput in payments a second, counting the payments that ended in this interval.
    pub(crate) fn per_second(&self, from: Instant, until: Instant) -> f64 {
        let committed = self
            .committed
            .iter()
            .filter(|call| (from..until).contains(&call.ended));
        committed.count() as f64 / (until - from).as_secs_f64()
    }

    /// Latencies in microseconds of the payments that started in this interval, even if they ended after it.
    pub(crate) fn latencies(&self, from: Instant, until: Instant) -> Histogram<u64> {
        let mut latencies = empty_histogram();
        for call in self
            .committed
            .iter()
            .filter(|call| (from..until).contains(&call.began))
        {
            latencies.saturating_record(microseconds(call.ended - call.began));
        }
        latencies
    }
}

/// A histogram for latencies in microseconds, with three significant digits.
pub(crate) fn empty_histogram() -> Histogram<u64> {
    match Histogram::new_with_bounds(1, MAX_LATENCY_US, 3) {
        Ok(histogram) => histogram,
        Err(error) => unreachable!("the bounds are constants: {error}"),
    }
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_ends_and_latencies_count_starts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut calls = Calls::default();
        for (began, ended) in [(0, 90), (90, 110), (110, 180), (180, 900)] {
            let (began, ended) = (at(began), at(ended));
            calls.record(PaymentResult::Committed, Call { began, ended });
        }
        calls.record(
            PaymentResult::Refused,
            Call {
                began: at(110),
                ended: at(111),
            },
        );
        assert_eq!(calls.per_second(at(100), at(200)), 20.0);
        let latencies = calls.latencies(at(100), at(200));
        assert_eq!(latencies.len(), 2);
        assert_eq!(latencies.max() / 1000, 720);
        calls
            .unknown
            .push(TransactionId::new(unanimo_core::Timestamp::from_unix_ms(1), 1));
        assert_eq!(calls.failed(), 2);
        let failures = calls.failure_latencies(Duration::from_secs(2));
        assert_eq!((failures.min() / 1000, failures.max() / 1000), (1, 2000));
    }
}
