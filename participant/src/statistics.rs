//! Counters of a participant, for its statistics and for the metrics recorder.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use unanimo_core::ParticipantId;

use crate::metrics::Metrics;

/// Longest time in doubt that the histogram distinguishes: a day.
const HISTOGRAM_MAX_MS: u64 = 24 * 60 * 60 * 1000;

/// Counters since the participant's start, and current gauges.
#[derive(Clone, Debug)]
pub struct Statistics {
    /// Branches that are not finished.
    pub in_flight: usize,
    /// Branches in doubt: prepared, decision not yet known.
    pub in_doubt: usize,
    /// Time in doubt of the oldest branch in doubt, by the wall clock.
    pub oldest_in_doubt: Option<Duration>,
    /// Branches that were in doubt after recovery.
    pub recovered_in_doubt: u64,
    /// Yes votes. None of the three vote counters includes repeated votes.
    pub voted_yes: u64,
    /// ReadOnly votes.
    pub voted_read_only: u64,
    /// No votes.
    pub voted_no: u64,
    /// Branches committed.
    pub committed: u64,
    /// Branches aborted, including those that never prepared.
    pub aborted: u64,
    /// Inquiries sent. A branch counts once for each time that the participant asks for its decision.
    pub inquiries: u64,
    /// Calls that carried inquiries.
    pub inquiry_calls: u64,
    /// Inquiries that the coordinators refused to answer. The branches stay in doubt; anything but zero is an
    /// alarm.
    pub inquiries_refused: u64,
    /// Operations of interactive transactions that succeeded.
    pub joined: u64,
    /// Operations of interactive transactions that failed: refused, or rejected because another one was
    /// running.
    pub joins_refused: u64,
    /// Branches of interactive transactions whose deadline passed before a vote was requested.
    pub joins_expired: u64,
    /// Calls refused because their context was malformed, of another cluster, expired, or too far ahead of
    /// this participant's clock.
    pub bad_contexts: u64,
    /// Repeated and late messages, which changed nothing.
    pub duplicates: u64,
    /// Messages refused because no correct coordinator sends them. Alert if nonzero (R9).
    pub violations: u64,
    /// New transactions refused because their ids lie below the watermark (R7).
    pub expired: u64,
    /// Watermarks ignored because they lie too far ahead of this participant's clock. Alert if nonzero.
    pub watermarks_ignored: u64,
    /// New transactions refused because a limit was reached.
    pub overloads: u64,
    /// Calls of the resource manager that returned `Unavailable` or panicked.
    pub resource_manager_errors: u64,
    /// Damaged parts of the journal that recovery did not need to read, and that the background check found
    /// later. Alert if nonzero (R10).
    pub journal_damages: u64,
    /// Whether the cluster has confirmed the registration of this start.
    pub registered: bool,
    /// Times in doubt, from the promise until the participant knew the decision.
    pub in_doubt_times: InDoubtTimes,
}

/// A histogram of times in doubt, with a resolution of one millisecond and two significant digits.
///
/// Measured by the wall clock, because a branch may stay in doubt across a restart. A clock jump distorts
/// these times, but has no other effect (R8).
#[derive(Clone, Debug)]
pub struct InDoubtTimes {
    milliseconds: Histogram<u64>,
}

impl InDoubtTimes {
    fn new() -> Self {
        let milliseconds = match Histogram::new_with_bounds(1, HISTOGRAM_MAX_MS, 2) {
            Ok(histogram) => histogram,
            Err(error) => unreachable!("the bounds are constants: {error}"),
        };
        Self { milliseconds }
    }

    fn record(&mut self, time: Duration) {
        let milliseconds = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.milliseconds.saturating_record(milliseconds);
    }

    /// Number of branches that were in doubt and have their decision.
    pub fn count(&self) -> u64 {
        self.milliseconds.len()
    }

    /// The longest time; zero if there is none.
    pub fn max(&self) -> Duration {
        Duration::from_millis(self.milliseconds.max())
    }

    /// The time in doubt at the quantile `share`, for example 0.99.
    pub fn quantile(&self, share: f64) -> Duration {
        Duration::from_millis(self.milliseconds.value_at_quantile(share))
    }

    /// Every recorded time with its count, shortest first, so that several participants can be merged.
    pub fn counts(&self) -> Vec<(Duration, u64)> {
        self.milliseconds
            .iter_recorded()
            .map(|step| {
                let time = Duration::from_millis(step.value_iterated_to());
                (time, step.count_at_value())
            })
            .collect()
    }
}

/// A counter for [`Statistics`] and for the metrics recorder.
pub(crate) struct Counter {
    count: AtomicU64,
    exported: metrics::Counter,
}

impl Default for Counter {
    /// A counter that only [`Statistics`] shows.
    fn default() -> Self {
        Self::exported(metrics::Counter::noop())
    }
}

impl Counter {
    fn exported(exported: metrics::Counter) -> Self {
        exported.absolute(0);
        Self {
            count: AtomicU64::new(0),
            exported,
        }
    }

    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, count: u64) {
        self.count.fetch_add(count, Ordering::Relaxed);
        self.exported.increment(count);
    }

    pub(crate) fn get(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

/// The counters behind [`Statistics`].
pub(crate) struct Counters {
    pub(crate) metrics: Metrics,
    pub(crate) recovered_in_doubt: Counter,
    pub(crate) voted_yes: Counter,
    pub(crate) voted_read_only: Counter,
    pub(crate) voted_no: Counter,
    pub(crate) committed: Counter,
    pub(crate) aborted: Counter,
    pub(crate) inquiries: Counter,
    pub(crate) inquiry_calls: Counter,
    pub(crate) inquiries_refused: Counter,
    pub(crate) joined: Counter,
    pub(crate) joins_refused: Counter,
    pub(crate) joins_expired: Counter,
    pub(crate) bad_contexts: Counter,
    pub(crate) duplicates: Counter,
    pub(crate) violations: Counter,
    pub(crate) expired: Counter,
    pub(crate) watermarks_ignored: Counter,
    pub(crate) overloads: Counter,
    pub(crate) resource_manager_errors: Counter,
    pub(crate) journal_damages: Counter,
    in_doubt_times: Mutex<InDoubtTimes>,
    committed_after: metrics::Histogram,
    aborted_after: metrics::Histogram,
}

impl Counters {
    pub(crate) fn new(participant: &ParticipantId) -> Self {
        let metrics = Metrics::new(participant);
        let exported = Counter::exported;
        Self {
            recovered_in_doubt: exported(metrics.recovered_in_doubt()),
            voted_yes: exported(metrics.votes("yes")),
            voted_read_only: exported(metrics.votes("read_only")),
            voted_no: exported(metrics.votes("no")),
            committed: exported(metrics.branches("committed")),
            aborted: exported(metrics.branches("aborted")),
            inquiries: exported(metrics.inquiries()),
            inquiry_calls: exported(metrics.inquiry_calls()),
            inquiries_refused: exported(metrics.inquiries_refused()),
            joined: Counter::default(),
            joins_refused: Counter::default(),
            joins_expired: exported(metrics.joins_expired()),
            bad_contexts: Counter::default(),
            duplicates: exported(metrics.duplicates()),
            violations: exported(metrics.violations()),
            expired: Counter::default(),
            watermarks_ignored: Counter::default(),
            overloads: Counter::default(),
            resource_manager_errors: exported(metrics.resource_manager_errors()),
            journal_damages: exported(metrics.journal_damages()),
            in_doubt_times: Mutex::new(InDoubtTimes::new()),
            committed_after: metrics.in_doubt_time("commit"),
            aborted_after: metrics.in_doubt_time("abort"),
            metrics,
        }
    }

    /// Records the time in doubt of a branch, by its decision.
    pub(crate) fn record_time_in_doubt(&self, time: Duration, committed: bool) {
        let after = if committed {
            &self.committed_after
        } else {
            &self.aborted_after
        };
        after.record(time);
        self.in_doubt_times.lock().record(time);
    }

    pub(crate) fn in_doubt_times(&self) -> InDoubtTimes {
        self.in_doubt_times.lock().clone()
    }
}
