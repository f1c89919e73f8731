//! The decisions of this leader in the last minutes, for operators who collect no metrics.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use unanimo_core::{Decision, Timestamp};
use unanimo_proto::v1::DecisionSample;

const SAMPLE_SECONDS: u32 = 5;
const SAMPLE_MS: u64 = SAMPLE_SECONDS as u64 * 1000;
const SAMPLES: usize = 60;
/// Longest time to a decision that the histogram distinguishes: ten minutes.
const HISTOGRAM_MAX_US: u64 = 600 * 1_000_000;

/// Counts decisions, and records their latencies.
pub(in crate::driver) struct RecentDecisions {
    state: Mutex<DecisionSamples>,
}

struct DecisionSamples {
    /// The current interval. Its latencies stay in `latencies` until it ends.
    sample: DecisionSample,
    /// In microseconds.
    latencies: Histogram<u32>,
    /// Earlier intervals with decisions, the oldest first.
    ended: VecDeque<DecisionSample>,
}

impl RecentDecisions {
    pub(in crate::driver) fn new() -> Self {
        let latencies = match Histogram::new_with_bounds(1, HISTOGRAM_MAX_US, 2) {
            Ok(latencies) => latencies,
            Err(error) => unreachable!("invalid histogram bounds: {error}"),
        };
        Self {
            state: Mutex::new(DecisionSamples {
                sample: DecisionSample::default(),
                latencies,
                ended: VecDeque::new(),
            }),
        }
    }

    /// Counts a decision, and the time since the start of its transaction.
    pub(in crate::driver) fn record(&self, now: Timestamp, decision: &Decision, took: Duration) {
        let mut state = self.at(now);
        let count = match decision {
            Decision::Commit => &mut state.sample.committed,
            Decision::Abort(_) => &mut state.sample.aborted,
        };
        *count += 1;
        let microseconds = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        state.latencies.saturating_record(microseconds);
    }

    /// The completed samples of the last minutes.
    pub(in crate::driver) fn ended(&self, now: Timestamp) -> Vec<DecisionSample> {
        let state = self.at(now);
        let span = SAMPLE_MS * SAMPLES as u64;
        let recent = state.ended.iter().copied();
        recent
            .filter(|sample| sample.from_unix_ms.saturating_add(span) >= now.unix_ms())
            .collect()
    }

    /// Locks the state, and starts a new sample if `now` is outside the current one. Samples start at
    /// multiples of [`SAMPLE_SECONDS`], so the samples of all nodes align as far as their clocks agree.
    fn at(&self, now: Timestamp) -> MutexGuard<'_, DecisionSamples> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let from_unix_ms = now.unix_ms() / SAMPLE_MS * SAMPLE_MS;
        // Compares with `!=` instead of `<`, because the clock may be set back.
        if state.sample.from_unix_ms != from_unix_ms {
            state.begin_sample(from_unix_ms);
        }
        state
    }
}

impl DecisionSamples {
    fn begin_sample(&mut self, from_unix_ms: u64) {
        if !self.latencies.is_empty() {
            if self.ended.len() == SAMPLES {
                self.ended.pop_front();
            }
            self.ended.push_back(DecisionSample {
                median_us: self.latencies.value_at_quantile(0.5),
                p99_us: self.latencies.value_at_quantile(0.99),
                ..self.sample
            });
            self.latencies.reset();
        }
        self.sample = DecisionSample {
            from_unix_ms,
            seconds: SAMPLE_SECONDS,
            ..Default::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::AbortReason;

    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_000_000_000 + seconds * 1000)
    }

    #[test]
    fn a_sample_has_the_counts_and_latencies_of_its_interval() {
        let decisions = RecentDecisions::new();
        let abort = Decision::Abort(AbortReason::Requested);
        for second in 0..4 {
            decisions.record(at(second), &Decision::Commit, Duration::from_millis(2));
        }
        decisions.record(at(4), &abort, Duration::from_secs(1));
        assert!(
            decisions.ended(at(4)).is_empty(),
            "the first interval is still open"
        );
        decisions.record(at(5), &abort, Duration::from_secs(3600));
        let ended = decisions.ended(at(12));
        let counts = ended
            .iter()
            .map(|sample| (sample.from_unix_ms, sample.committed, sample.aborted));
        let counts: Vec<_> = counts.collect();
        assert_eq!(counts, [(at(0).unix_ms(), 4, 1), (at(5).unix_ms(), 0, 1)]);
        // The histogram has two significant digits.
        assert!((1980..=2020).contains(&ended[0].median_us), "{ended:?}");
        assert!((990_000..=1_010_000).contains(&ended[0].p99_us), "{ended:?}");
        assert!(ended[1].p99_us >= HISTOGRAM_MAX_US / 100 * 99, "{ended:?}");
    }

    #[test]
    fn samples_are_bounded_in_number_and_age() {
        let decisions = RecentDecisions::new();
        for second in (0..1000).step_by(5) {
            decisions.record(at(second), &Decision::Commit, Duration::ZERO);
        }
        let ended = decisions.ended(at(1000));
        assert_eq!(ended.len(), SAMPLES);
        assert_eq!(ended[SAMPLES - 1].from_unix_ms, at(995).unix_ms());
        assert!(decisions.ended(at(2000)).is_empty());
    }
}
