//! Checks that the cluster keeps each transaction for the whole retention window (R7), and that no wrong clock
//! shortens that window (R8).
//!
//! The window is measured in cluster time, so cluster time itself is compared with simulated time, which no
//! node can read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use unanimo_core::table::Horizon;
use unanimo_core::{Timestamp, TransactionId};

use crate::environment::clock::{EPOCH, fastest};
use crate::notes::Notes;

/// While it catches up, cluster time gains on the leader's monotonic clock by the elapsed time divided by this.
const CATCH_UP: u32 = 64;

/// The retention of a run, observed at every node. A clone is another handle.
#[derive(Clone)]
pub(crate) struct RetentionObserver {
    notes: Notes,
    window: Duration,
    state: Arc<Mutex<Retention>>,
}

#[derive(Default)]
struct Retention {
    /// The highest horizon that any node has applied.
    horizon: Horizon,
    /// The decisions that no node has forgotten, each with the cluster time at which it was first applied.
    retained: BTreeMap<TransactionId, Timestamp>,
}

impl RetentionObserver {
    pub(crate) fn new(notes: Notes, window: Duration) -> Self {
        Self {
            notes,
            window,
            state: Arc::default(),
        }
    }

    /// Whether the cluster has its first time, which it takes from the wall clocks unchecked.
    pub(crate) fn has_time(&self) -> bool {
        self.state.lock().horizon.time != Timestamp::default()
    }

    /// Whether any node's watermark has passed the id.
    pub(crate) fn is_closed(&self, transaction: TransactionId) -> bool {
        self.state.lock().horizon.has_closed(transaction)
    }

    /// Whether the transaction has a decision that no node has forgotten.
    pub(crate) fn is_retained(&self, transaction: TransactionId) -> bool {
        self.state.lock().retained.contains_key(&transaction)
    }

    /// Records a horizon that a node applies.
    pub(crate) fn advance(&self, horizon: Horizon) {
        let Horizon { time, watermark } = horizon;
        let known = &mut self.state.lock().horizon;
        if time <= known.time && watermark <= known.watermark {
            return;
        }
        (known.time, known.watermark) = (known.time.max(time), known.watermark.max(watermark));
        let gained = time.since(Timestamp::from_unix_ms(EPOCH.as_millis() as u64));
        let passed = self.notes.now();
        if gained > fastest(passed + passed / CATCH_UP) {
            let what = format!("cluster time has advanced by {gained:?} in {passed:?}");
            self.notes.record_violation("cluster_time_too_fast", what);
        }
        let lag = time.since(watermark.timestamp());
        if lag < self.window + self.window / CATCH_UP {
            let what = format!("the watermark lags by {lag:?}, less than the window and its margin");
            self.notes.record_violation("closed_too_early", what);
        }
    }

    /// Records the first decision of a transaction.
    pub(crate) fn record(&self, transaction: TransactionId) {
        let mut state = self.state.lock();
        if state.horizon.has_closed(transaction) {
            let what = format!("{transaction} is decided after it was closed");
            self.notes.record_violation("decided_after_closing", what);
        }
        let time = state.horizon.time;
        state.retained.insert(transaction, time);
    }

    /// Records that a node forgets a decision. True if it is the first to do so.
    pub(crate) fn forget(&self, transaction: TransactionId) -> bool {
        let mut state = self.state.lock();
        let Some(recorded) = state.retained.remove(&transaction) else {
            return false;
        };
        let (kept, is_closed) = (
            state.horizon.time.since(recorded),
            state.horizon.has_closed(transaction),
        );
        if kept < self.window || !is_closed {
            let what = format!("{transaction} is forgotten {kept:?} after its decision; closed: {is_closed}");
            self.notes.record_violation("forgotten_too_early", what);
        } else if kept > 2 * self.window && recorded != Timestamp::default() {
            self.notes.count("decision_kept_for_a_member");
        }
        true
    }

    /// Called when an initiator hears that a transaction has expired.
    pub(crate) fn check_expired(&self, transaction: TransactionId) {
        self.notes.count("told_expired");
        if !self.is_closed(transaction) {
            let what = format!("{transaction} is reported as expired, but no node has closed it");
            self.notes.record_violation("expired_too_early", what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms((EPOCH.as_secs() + seconds) * 1000)
    }

    fn id(seconds: u64) -> TransactionId {
        TransactionId::new(at(seconds), 1)
    }

    /// The violations of these steps, with a window of ten seconds, and after cluster time has reached 20 s.
    fn kinds(steps: impl Fn(&RetentionObserver)) -> Vec<String> {
        let observer = RetentionObserver::new(Notes::new(false), Duration::from_secs(10));
        observer.notes.set_now(Duration::from_secs(100));
        advance(&observer, 20, 9);
        steps(&observer);
        let violations = observer.notes.violations();
        violations.into_iter().map(|violation| violation.kind).collect()
    }

    fn advance(observer: &RetentionObserver, time: u64, watermark: u64) {
        observer.advance(Horizon {
            time: at(time),
            watermark: TransactionId::first_at(at(watermark)),
        });
    }

    #[test]
    fn a_decision_is_kept_for_the_window_and_until_its_id_is_closed() {
        let forget = |born, time, watermark| {
            kinds(|observer| {
                observer.record(id(born));
                advance(observer, time, watermark);
                assert!(observer.forget(id(born)) && !observer.forget(id(born)));
            })
        };
        assert_eq!(forget(19, 31, 20), [""; 0]);
        assert_eq!(forget(10, 25, 14), ["forgotten_too_early"]);
        assert_eq!(forget(25, 31, 20), ["forgotten_too_early"]);
    }

    #[test]
    fn the_horizon_keeps_its_distance_from_simulated_time() {
        assert_eq!(kinds(|observer| advance(observer, 102, 90)), [""; 0]);
        assert_eq!(
            kinds(|observer| advance(observer, 104, 90)),
            ["cluster_time_too_fast"]
        );
        assert_eq!(kinds(|observer| advance(observer, 100, 90)), ["closed_too_early"]);
    }

    #[test]
    fn only_a_closed_id_expires_and_none_is_decided() {
        assert_eq!(kinds(|observer| observer.check_expired(id(8))), [""; 0]);
        assert_eq!(
            kinds(|observer| observer.check_expired(id(9))),
            ["expired_too_early"]
        );
        assert_eq!(
            kinds(|observer| observer.record(id(8))),
            ["decided_after_closing"]
        );
    }
}
