//! Backpressure from decisions to new reservations.
//!
//! An initiator gets its answer before the participant applies the decision, and a reservation holds no lock
//! that would delay the next one. If `confirm` is slower than `reserve`, as on a hot row, decisions would
//! pile up for as long as the load lasts.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use crate::ResourceError;

/// Number of waiting decisions, per connection, above which new reservations wait.
const MAX_WAITING_PER_CONNECTION: usize = 4;

/// The decisions of one process that wait for a connection. They wait here and not in the pool, so that
/// lookups do not queue behind them in an adapter that has one pool for both.
#[derive(Debug)]
pub struct DecisionQueue {
    connections: Semaphore,
    waiting: AtomicUsize,
    max_waiting: usize,
    /// Notified when `waiting` falls to `max_waiting` or below.
    drained: Notify,
}

/// Drop guard: counts decisions as waiting until their wait ends or is cancelled.
struct WaitingDecisions<'a> {
    queue: &'a DecisionQueue,
    count: usize,
}

impl Drop for WaitingDecisions<'_> {
    fn drop(&mut self) {
        let before = self.queue.waiting.fetch_sub(self.count, Ordering::SeqCst);
        if (before - self.count..before).contains(&self.queue.max_waiting) {
            self.queue.drained.notify_waiters();
        }
    }
}

impl DecisionQueue {
    /// A queue for a pool of this size.
    pub fn new(connections: usize) -> Self {
        Self {
            connections: Semaphore::new(connections),
            waiting: AtomicUsize::new(0),
            max_waiting: connections.saturating_mul(MAX_WAITING_PER_CONNECTION),
            drained: Notify::new(),
        }
    }

    /// Admits `count` decisions that share a connection, in arrival order. The caller keeps the permit until it
    /// has released its connection.
    ///
    /// # Errors
    ///
    /// Timeout: earlier decisions have occupied all connections throughout `within`.
    pub async fn admit_batch(
        &self,
        count: usize,
        within: Duration,
    ) -> Result<SemaphorePermit<'_>, ResourceError> {
        self.waiting.fetch_add(count, Ordering::SeqCst);
        let _waiting = WaitingDecisions { queue: self, count };
        let acquired = timeout(within, self.connections.acquire()).await;
        acquired.ok().and_then(Result::ok).ok_or_else(backlog_error)
    }

    /// Delays a new reservation while too many decisions wait. The caller must not hold a lock that a
    /// decision needs. It keeps its slot in the pool for operations, so that the end of a backlog releases at
    /// most one reservation per connection.
    ///
    /// # Errors
    ///
    /// The backlog has lasted until the deadline.
    pub async fn admit_reservation(&self, deadline: Instant) -> Result<(), ResourceError> {
        // Subscribed before the check, so that no notification is missed.
        let drained = self.drained.notified();
        if self.waiting.load(Ordering::SeqCst) <= self.max_waiting {
            return Ok(());
        }
        timeout_at(deadline, drained).await.map_err(|_| backlog_error())
    }
}

fn backlog_error() -> ResourceError {
    ResourceError::unavailable(
        "timed out behind a backlog of decisions: check for a slow or blocked confirm or cancel, or raise finishing_connections",
    )
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_reservation_waits_until_the_backlog_has_drained_or_its_deadline_has_passed() {
        // Two connections apply two decisions a second, and eight more decisions may wait.
        for (decisions, is_admitted, seconds) in [(10, true, 0), (11, true, 1), (16, true, 3), (40, false, 5)]
        {
            let (queue, begun) = (DecisionQueue::new(2), Instant::now());
            let mut applying = pin!(join_all((0..decisions).map(|_| async {
                let _permit = queue.admit_batch(1, 60 * SECOND).await.unwrap();
                sleep(SECOND).await;
            })));
            assert!(futures::poll!(&mut applying).is_pending());
            let reserving = async {
                let admitted = queue.admit_reservation(begun + 5 * SECOND).await;
                (admitted.is_ok(), begun.elapsed())
            };
            let (_, reserved) = tokio::join!(applying, reserving);
            assert_eq!(reserved, (is_admitted, seconds * SECOND), "{decisions} decisions");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_decision_of_a_batch_counts_towards_the_backlog() {
        let (queue, begun) = (DecisionQueue::new(1), Instant::now());
        let _blocked = queue.admit_batch(1, SECOND).await.unwrap();
        let reserving = async {
            queue.admit_reservation(begun + 5 * SECOND).await.unwrap();
            begun.elapsed()
        };
        let (_, waited) = tokio::join!(queue.admit_batch(9, SECOND), reserving);
        assert_eq!(waited, SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn decisions_that_time_out_or_are_cancelled_leave_the_queue() {
        let queue = DecisionQueue::new(1);
        let _blocked = queue.admit_batch(1, SECOND).await.unwrap();
        let backlog = || join_all((0..9).map(|_| queue.admit_batch(1, SECOND)));
        assert!(backlog().await.iter().all(Result::is_err));
        assert!(timeout(SECOND / 2, backlog()).await.is_err());
        queue.admit_reservation(Instant::now()).await.unwrap();
    }
}
