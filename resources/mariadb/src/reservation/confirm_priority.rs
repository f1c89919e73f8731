//! Avoids a priority inversion at the server's log: a confirm yields to a lone reserve.
//!
//! The Commit of one transaction often shares a message with the Prepare of the next. In that order the reserve, for which an initiator
//! waits, would queue behind the confirm's forced write. A deferred confirm blocks no reserve, because a reservation holds no locks. Under
//! load nothing is deferred, because the server's group commit shares the forced writes.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::yield_now;
use tokio::time::timeout;

/// Maximum wait of a confirm for a reserve.
const MAX_DEFERRAL: Duration = Duration::from_millis(2);

/// Maximum wait of a refused reserve for the confirm that it has overtaken.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct ConfirmPriority {
    /// Has a receiver for each running reserve.
    reserves: watch::Sender<()>,
    /// Held by the one confirm that yields, until it has ended.
    yielding: Mutex<()>,
}

/// Drop guard of a running reserve.
pub(super) struct RunningReserve {
    _running: watch::Receiver<()>,
    has_overtaken: bool,
}

impl ConfirmPriority {
    pub(super) fn begin_reserve(&self) -> RunningReserve {
        RunningReserve {
            has_overtaken: self.reserves.is_closed() && self.yielding.try_lock().is_err(),
            _running: self.reserves.subscribe(),
        }
    }

    /// Returns when a confirm may run. The caller keeps the result until the confirm has ended.
    pub(super) async fn begin_confirm(&self) -> Option<MutexGuard<'_, ()>> {
        let guard = self.yielding.try_lock().ok()?;
        // Lets the other calls of the same message begin.
        yield_now().await;
        if self.reserves.receiver_count() == 1 {
            let _ = timeout(MAX_DEFERRAL, self.reserves.closed()).await;
        }
        Some(guard)
    }

    /// Ends a refused reserve, and waits for the confirm that it has overtaken. True if there was one: the caller then retries, because the
    /// reserve may depend on that confirm, as a withdrawal does on a deposit.
    pub(super) async fn wait_for_overtaken(&self, refused: RunningReserve) -> bool {
        let has_overtaken = refused.has_overtaken;
        drop(refused);
        if has_overtaken {
            let _ = timeout(CONFIRM_TIMEOUT, self.yielding.lock()).await;
        }
        has_overtaken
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
    async fn a_stuck_confirm_delays_a_refusal_by_the_timeout_and_no_other_confirm() {
        let (priority, begun) = (ConfirmPriority::default(), Instant::now());
        assert!(!priority.wait_for_overtaken(priority.begin_reserve()).await);
        let _stuck = priority.begin_confirm().await;
        let (first, second) = (priority.begin_reserve(), priority.begin_reserve());
        assert!(!priority.wait_for_overtaken(second).await);
        priority.begin_confirm().await;
        assert!(priority.wait_for_overtaken(first).await);
        assert_eq!(begun.elapsed(), CONFIRM_TIMEOUT);
    }
}
