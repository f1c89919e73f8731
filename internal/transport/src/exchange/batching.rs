//! Cooperative batching: a sender yields to ready tasks, so that their messages join its batch.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use tokio::task::yield_now;

/// Number of yields before a batch is sent. One is too few: ready tasks wake others, and tokio ends a yield
/// early when it polls its IO driver, after a few dozen tasks. More than three yields add nothing to a batch.
const YIELDS: u8 = 3;

/// Yields to the ready tasks of this worker three times. Called before messages are sent or Raft entries are
/// proposed. Without the yields, transactions that began together drift apart and stop sharing messages and
/// fsyncs.
///
/// A task that blocks the worker delays the caller, even if another worker is idle.
pub async fn yield_to_ready_tasks() {
    for _ in 0..YIELDS {
        yield_now().await;
    }
}

/// The poll-based form of [`yield_to_ready_tasks`]. Only the runtime ends a yield. A new message may also
/// wake the sender, which tokio then runs ahead of the other ready tasks: if that ended the yield, a batch
/// would have only a few messages.
pub(super) struct BatchYield {
    yields: u8,
    left: u8,
    end: Arc<YieldEnd>,
}

/// The waker that the runtime gets for a yield.
#[derive(Default)]
struct YieldEnd {
    is_reached: AtomicBool,
    sender: AtomicWaker,
}

impl Wake for YieldEnd {
    fn wake(self: Arc<Self>) {
        self.is_reached.store(true, Ordering::Release);
        self.sender.wake();
    }
}

impl BatchYield {
    /// The yields before a batch of calls.
    pub(super) fn new() -> Self {
        Self::with(YIELDS)
    }

    /// A single yield. Enough for answers, because their calls arrived together.
    pub(super) fn once() -> Self {
        Self::with(1)
    }

    fn with(yields: u8) -> Self {
        Self {
            yields,
            left: yields,
            end: Arc::default(),
        }
    }

    /// Ready after the last yield; the next poll starts a new series of yields.
    pub(super) fn poll_done(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.end.sender.register(context.waker());
        let is_yielding = self.left < self.yields;
        if is_yielding && !self.end.is_reached.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        if self.left == 0 {
            self.reset();
            return Poll::Ready(());
        }
        self.left -= 1;
        self.end.is_reached.store(false, Ordering::Release);
        // `yield_now` registers the waker with the runtime when it is polled, so the future itself is not
        // needed afterwards.
        let waker = Waker::from(Arc::clone(&self.end));
        let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
        Poll::Pending
    }

    /// Abandons a series of yields; the next poll starts a new one.
    pub(super) fn reset(&mut self) {
        self.left = self.yields;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{poll_fn, ready};
    use std::sync::atomic::AtomicUsize;

    use tokio::task::JoinSet;

    use super::*;

    const CHAINS: usize = 4;
    const LINKS: usize = 12;

    /// Spawns chains of tasks, in which each task wakes the next.
    fn begin_chains() -> (JoinSet<()>, Arc<AtomicUsize>) {
        let done = Arc::new(AtomicUsize::new(0));
        let mut chains = JoinSet::new();
        for _ in 0..CHAINS {
            let done = Arc::clone(&done);
            chains.spawn(async move {
                for _ in 0..LINKS {
                    tokio::spawn(ready(())).await.unwrap();
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        (chains, done)
    }

    #[tokio::test]
    async fn ready_tasks_and_the_tasks_they_wake_run_first() {
        let (_chains, done) = begin_chains();
        let waiting = async move {
            yield_to_ready_tasks().await;
            done.load(Ordering::Relaxed)
        };
        assert_eq!(tokio::spawn(waiting).await.unwrap(), CHAINS * LINKS);
    }

    #[tokio::test]
    async fn other_wake_ups_do_not_end_a_yield() {
        let mut batch_yield = BatchYield::new();
        for _ in 0..2 {
            let early =
                poll_fn(|context| Poll::Ready((0..10).any(|_| batch_yield.poll_done(context).is_ready())));
            assert!(!early.await);
            poll_fn(|context| batch_yield.poll_done(context)).await;
        }
    }

    #[tokio::test]
    async fn the_end_of_an_abandoned_yield_does_not_end_the_next_one() {
        let mut batch_yield = BatchYield::with(1);
        for _ in 0..2 {
            let early =
                poll_fn(|context| Poll::Ready((0..2).any(|_| batch_yield.poll_done(context).is_ready())));
            assert!(!early.await);
            batch_yield.reset();
            yield_to_ready_tasks().await;
        }
    }
}
