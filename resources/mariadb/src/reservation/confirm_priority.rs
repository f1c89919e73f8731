//! Avoids a priority inversion at the server's log: a confirm yields to a lone reserve.
//!
//! The Commit of one transaction often shares a message with the Prepare of the next. In that order the reserve, for which an initiator
//! waits, would queue behind the confirm's forced write. A waiting confirm blocks no reserve, because a reservation holds no locks. Under
//! load no confirm yields, because the server's group commit shares the forced writes.
//!
//! With a shared journal the confirm waits only for the reserve's statements, because the promise's commit is a separate call.
//!
//! A confirm is *deferred* if it yields, or lingers for a group commit. A refused reserve is retried after the deferred confirms.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::yield_now;
use tokio::time::timeout;

/// Maximum wait of a confirm for a reserve.
const MAX_DEFERRAL: Duration = Duration::from_millis(2);

/// Maximum wait of a refused reserve for the confirms that it has overtaken.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct ConfirmPriority {
    /// Has a receiver for each running reserve.
    reserves: watch::Sender<()>,
    /// Held by the one confirm that yields, until it has ended.
    yielding: Mutex<()>,
    deferred: watch::Sender<Deferrals>,
}

/// The deferred confirms, numbered in arrival order.
#[derive(Default)]
struct Deferrals {
    next: u64,
    running: BTreeSet<u64>,
}

impl Deferrals {
    fn count_ended(&self) -> u64 {
        self.next - self.running.len() as u64
    }
}

/// Drop guard of a deferred confirm.
pub(super) struct DeferredConfirm<'a> {
    deferred: &'a watch::Sender<Deferrals>,
    number: u64,
    yielding: Option<MutexGuard<'a, ()>>,
}

impl Drop for DeferredConfirm<'_> {
    fn drop(&mut self) {
        self.deferred
            .send_modify(|deferred| _ = deferred.running.remove(&self.number));
    }
}

/// Drop guard of a running reserve.
pub(super) struct RunningReserve {
    running: watch::Receiver<()>,
    /// The number of deferred confirms that had ended when the reserve began.
    ended_before: u64,
}

impl ConfirmPriority {
    pub(super) fn begin_reserve(&self) -> RunningReserve {
        RunningReserve {
            running: self.reserves.subscribe(),
            ended_before: self.deferred.borrow().count_ended(),
        }
    }

    /// Counts a confirm as deferred. The caller keeps the result until the confirm has ended.
    pub(super) fn defer(&self) -> DeferredConfirm<'_> {
        let mut number = 0;
        self.deferred.send_modify(|deferred| {
            number = deferred.next;
            deferred.next += 1;
            deferred.running.insert(number);
        });
        DeferredConfirm {
            deferred: &self.deferred,
            number,
            yielding: None,
        }
    }

    /// Returns when a confirm may run. The caller keeps the result until the confirm has ended.
    pub(super) async fn begin_confirm(&self) -> Option<DeferredConfirm<'_>> {
        if self.reserves.receiver_count() > 1 {
            return None;
        }
        let yielding = self.yielding.try_lock().ok()?;
        let mut confirm = self.defer();
        confirm.yielding = Some(yielding);
        // Lets the other calls of the same message begin.
        yield_now().await;
        if self.reserves.receiver_count() == 1 {
            let _ = timeout(MAX_DEFERRAL, self.reserves.closed()).await;
        }
        Some(confirm)
    }

    /// Ends a refused reserve, and waits for the confirms that it may have overtaken. True if any has ended: the caller then retries,
    /// because the reserve may depend on that confirm, as a withdrawal depends on a deposit.
    pub(super) async fn wait_for_overtaken(&self, refused: RunningReserve) -> bool {
        drop(refused.running);
        let mut deferred = self.deferred.subscribe();
        let next = deferred.borrow().next;
        let have_ended = deferred.wait_for(|deferred| deferred.running.range(..next).next().is_none());
        let _ = timeout(CONFIRM_TIMEOUT, have_ended).await;
        self.deferred.borrow().count_ended() > refused.ended_before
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
