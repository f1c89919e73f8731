//! The decisions of this leader in the last minutes, for operators who collect no metrics.
//!
//! A sample also says for how much of its interval this node has led. Without that, a reader could tell
//! neither an idle leader from an absent one, nor a low rate from a leader that took over in mid-interval.

use std::collections::VecDeque;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Decision, Timestamp};
use unanimo_proto::v1::DecisionSample;

const SAMPLE_SECONDS: u32 = 5;
const SAMPLE_MS: u64 = SAMPLE_SECONDS as u64 * 1000;
const SAMPLES: usize = 60;
const SPAN_MS: u64 = SAMPLE_MS * SAMPLES as u64;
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
    /// Earlier intervals in which this node has led, the oldest first.
    ended: VecDeque<DecisionSample>,
    /// While this node leads: the time up to which the samples count that.
    led_until: Option<u64>,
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
                led_until: None,
            }),
        }
    }

    /// Counts a decision that this leader has recorded.
    pub(in crate::driver) fn count(&self, now: Timestamp, decision: &Decision) {
        let mut state = self.at(now);
        let count = match decision {
            Decision::Commit => &mut state.sample.committed,
            Decision::Abort(_) => &mut state.sample.aborted,
        };
        *count += 1;
        state.sample.led_ms = state.sample.led_ms.max(1);
    }

    /// Records the time from the start of a transaction to its decision. An initiator's abort of an interactive
    /// transaction has none.
    pub(in crate::driver) fn record_latency(&self, now: Timestamp, took: Duration) {
        let microseconds = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.at(now).latencies.saturating_record(microseconds);
    }

    /// Notes whether this node leads from now on.
    pub(in crate::driver) fn set_leading(&self, now: Timestamp, leads: bool) {
        self.at(now).led_until = leads.then_some(now.unix_ms());
    }

    /// The completed samples of the last minutes, and the current one if this node has led in its interval.
    pub(in crate::driver) fn samples(&self, now: Timestamp) -> (Vec<DecisionSample>, Option<DecisionSample>) {
        let state = self.at(now);
        let recent = state.ended.iter().copied();
        let recent = recent.filter(|sample| sample.from_unix_ms.saturating_add(SPAN_MS) >= now.unix_ms());
        (recent.collect(), state.current())
    }

    /// Locks the state, and brings it up to `now`.
    fn at(&self, now: Timestamp) -> MutexGuard<'_, DecisionSamples> {
        let mut state = self.state.lock();
        let now = now.unix_ms();
        // Callers read the clock before they get the lock, so their times are slightly out of order.
        let now = match state.led_until {
            Some(until) if (now..now + SAMPLE_MS).contains(&until) => until,
            Some(_) | None => now,
        };
        if let Some(mut from) = state.led_until.filter(|until| now.abs_diff(*until) < SPAN_MS) {
            while from < now {
                state.move_to(from);
                let until = now.min(state.sample.from_unix_ms + SAMPLE_MS);
                state.sample.led_ms += u32::try_from(until - from).unwrap_or_default();
                from = until;
            }
        }
        state.led_until = state.led_until.map(|_| now);
        state.move_to(now);
        state
    }
}

impl DecisionSamples {
    fn current(&self) -> Option<DecisionSample> {
        (self.sample.led_ms > 0).then(|| DecisionSample {
            median_us: self.latencies.value_at_quantile(0.5),
            p99_us: self.latencies.value_at_quantile(0.99),
            ..self.sample
        })
    }

    /// Starts a new sample if `unix_ms` is outside the current one. Samples start at multiples of
    /// [`SAMPLE_SECONDS`], so the samples of all nodes align as far as their clocks agree.
    fn move_to(&mut self, unix_ms: u64) {
        let from_unix_ms = unix_ms / SAMPLE_MS * SAMPLE_MS;
        // Compares with `==` instead of `>=`, because the clock may be set back.
        if self.sample.from_unix_ms == from_unix_ms {
            return;
        }
        if let Some(ended) = self.current() {
            if self.ended.len() == SAMPLES {
                self.ended.pop_front();
            }
            self.ended.push_back(ended);
        }
        self.latencies.reset();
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

    fn record(decisions: &RecentDecisions, now: Timestamp, decision: &Decision, took: Duration) {
        decisions.count(now, decision);
        decisions.record_latency(now, took);
    }

    #[test]
    fn a_sample_has_the_counts_and_latencies_of_its_interval() {
        let decisions = RecentDecisions::new();
        let abort = Decision::Abort(AbortReason::Requested);
        for second in 0..4 {
            record(
                &decisions,
                at(second),
                &Decision::Commit,
                Duration::from_millis(2),
            );
        }
        record(&decisions, at(4), &abort, Duration::from_secs(1));
        assert!(
            decisions.samples(at(4)).0.is_empty(),
            "the first interval is still open"
        );
        record(&decisions, at(5), &abort, Duration::from_secs(3600));
        let ended = decisions.samples(at(12)).0;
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
    fn samples_say_how_long_the_node_has_led() {
        let decisions = RecentDecisions::new();
        decisions.set_leading(at(3), true);
        decisions.set_leading(at(11), false);
        decisions.set_leading(at(21), true);
        let (ended, current) = decisions.samples(at(24));
        let led: Vec<_> = ended.iter().chain(&current).map(|sample| sample.led_ms).collect();
        assert_eq!(led, [2000, 5000, 1000, 3000]);
    }

    #[test]
    fn samples_are_bounded_in_number_and_age() {
        let decisions = RecentDecisions::new();
        for second in (0..1000).step_by(5) {
            record(&decisions, at(second), &Decision::Commit, Duration::ZERO);
        }
        let ended = decisions.samples(at(1000)).0;
        assert_eq!(ended.len(), SAMPLES);
        assert_eq!(ended[SAMPLES - 1].from_unix_ms, at(995).unix_ms());
        assert!(decisions.samples(at(2000)).0.is_empty());
    }
}
