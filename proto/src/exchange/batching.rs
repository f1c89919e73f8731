//! Cooperative batching: a sender yields to ready tasks, so that their messages join its batch.

use std::pin::pin;
use std::task::{Context, Poll};

use tokio::task::yield_now;

/// Number of yields before a batch is sent. One is too few: ready tasks wake others, and tokio ends a yield early when it polls its IO
/// driver, after a few dozen tasks. More than three yields add nothing to a batch.
const YIELDS: u8 = 3;

/// Yields to the ready tasks of this worker three times. Called before messages are sent or Raft entries are proposed. Without the yields,
/// transactions that began together drift apart and stop sharing messages and fsyncs.
///
/// A task that blocks the worker delays the caller, even if another worker is idle.
pub async fn yield_to_ready_tasks() {
    for _ in 0..YIELDS {
        yield_now().await;
    }
}

/// The poll-based form of [`yield_to_ready_tasks`]. Any wake-up ends a yield.
pub(super) struct BatchYield {
    yields: u8,
    left: u8,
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
        Self { yields, left: yields }
    }

    /// Ready after the last yield; the next poll starts a new series of yields.
    pub(super) fn poll_done(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.left == 0 {
            self.left = self.yields;
            return Poll::Ready(());
        }
        self.left -= 1;
        // `yield_now` registers the waker with the runtime when it is polled, so the future itself is not needed afterwards.
        let _ = pin!(yield_now()).poll(context);
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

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
}
