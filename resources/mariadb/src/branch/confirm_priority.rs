//! Avoids a priority inversion at the server's log: a confirm yields to a lone reserve.
//!
//! The Commit of one transaction often shares a message with the Prepare of the next. In that order the reserve, for which an initiator
//! waits, would queue behind the confirm's forced write. A deferred confirm blocks no reserve, because a reservation holds no locks. Under
//! load nothing is deferred, because the server's group commit shares the forced writes.
//!
//! With a shared journal the confirm waits only for the reserve's statements, because the promise's commit is a separate call.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::yield_now;
use tokio::time::timeout;

/// Maximum wait of a confirm for a reserve.
const MAX_DEFERRAL: Duration = Duration::from_millis(2);

/// Maximum wait of a refused reserve for the confirm that it has overtaken.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct ConfirmPriority {
    /// Has a receiver for each running reserve.
    reserves: watch::Sender<()>,
    /// Held by the one confirm that yields, until it has ended.
    yielding: Mutex<()>,
    /// The number of confirms that have yielded.
    yields: AtomicU64,
}

/// Drop guard of a running reserve.
pub(crate) struct RunningReserve {
    running: watch::Receiver<()>,
    /// The number of yields before the reserve began. None if a confirm that had yielded was still running.
    earlier_yields: Option<u64>,
}

impl ConfirmPriority {
    pub(crate) fn begin_reserve(&self) -> RunningReserve {
        let yields = self.yields.load(Ordering::Relaxed);
        RunningReserve {
            running: self.reserves.subscribe(),
            earlier_yields: self.yielding.try_lock().is_ok().then_some(yields),
        }
    }

    /// Returns when a confirm may run. The caller keeps the result until the confirm has ended.
    pub(crate) async fn begin_confirm(&self) -> Option<MutexGuard<'_, ()>> {
        if self.reserves.receiver_count() > 1 {
            return None;
        }
        let guard = self.yielding.try_lock().ok()?;
        self.yields.fetch_add(1, Ordering::Relaxed);
        // Lets the other calls of the same message begin.
        yield_now().await;
        if self.reserves.receiver_count() == 1 {
            let _ = timeout(MAX_DEFERRAL, self.reserves.closed()).await;
        }
        Some(guard)
    }

    /// Ends a refused reserve, and waits for a confirm that it may have overtaken. True if such a confirm has ended: the caller then
    /// retries, because the reserve may depend on it, as a withdrawal does on a deposit.
    pub(crate) async fn wait_for_overtaken(&self, refused: RunningReserve) -> bool {
        drop(refused.running);
        refused.earlier_yields != Some(self.yields.load(Ordering::Relaxed))
            && timeout(CONFIRM_TIMEOUT, self.yielding.lock()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_confirm_waits_briefly_and_only_for_a_lone_reserve() {
        let ms = Duration::from_millis;
        for (reserves, duration, expected) in [(0, 9, 0), (1, 1, 1), (1, 9, 2), (2, 9, 0)] {
            let (priority, begun) = (ConfirmPriority::default(), Instant::now());
            let confirming = async {
                priority.begin_confirm().await;
                begun.elapsed()
            };
            let reserving = async {
                let _running: Vec<_> = (0..reserves).map(|_| priority.begin_reserve()).collect();
                sleep(ms(duration)).await;
            };
            let (waited, ()) = tokio::join!(confirming, reserving);
            assert_eq!(waited, ms(expected), "{reserves} reserves of {duration} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_reserve_that_overlaps_a_yielding_confirm_is_retried() {
        let priority = ConfirmPriority::default();
        let before = priority.begin_reserve();
        let confirming = priority.begin_confirm().await;
        let during = priority.begin_reserve();
        drop(confirming);
        let after = priority.begin_reserve();
        // Under this load the next confirm does not yield.
        priority.begin_confirm().await;
        for (refused, is_retried) in [(before, true), (during, true), (after, false)] {
            assert_eq!(priority.wait_for_overtaken(refused).await, is_retried);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_confirm_delays_a_refusal_by_the_timeout_and_no_other_confirm() {
        let (priority, begun) = (ConfirmPriority::default(), Instant::now());
        let _stuck = priority.begin_confirm().await;
        let refused = priority.begin_reserve();
        priority.begin_confirm().await;
        assert!(!priority.wait_for_overtaken(refused).await);
        assert_eq!(begun.elapsed(), CONFIRM_TIMEOUT);
    }
}
