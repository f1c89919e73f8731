//! Batches the votes of branches whose records share a group commit.
//!
//! The server completes their `PREPARE TRANSACTION` one by one, and each vote would wake the leader with a message of its own. Only these
//! branches wait for each other: a branch whose operation is still running may be blocked by the locks of a waiting vote.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// Linger: how long a vote waits for the other votes of its batch.
const LINGER: Duration = Duration::from_millis(8);

/// A barrier with one clone for each branch that is still preparing. A branch that fails drops its clone.
#[derive(Clone)]
pub(crate) struct VoteBatch {
    barrier: watch::Sender<()>,
    preparing: watch::Receiver<()>,
}

impl VoteBatch {
    /// A batch of one branch.
    pub(crate) fn new() -> Self {
        let (barrier, preparing) = watch::channel(());
        Self { barrier, preparing }
    }

    /// Waits until no other branch of the batch is preparing, or the linger has passed.
    pub(crate) async fn linger(self) {
        drop(self.preparing);
        let _ = timeout(LINGER, self.barrier.closed()).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn votes_wait_for_the_last_branch_of_their_batch() {
        let last = VoteBatch::new();
        let (mut first, failed) = (Box::pin(last.clone().linger()), last.clone());
        drop(failed);
        assert_eq!(first.as_mut().now_or_never(), None);
        assert_eq!(last.linger().now_or_never(), Some(()));
        assert_eq!(first.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_branch_delays_votes_by_the_linger() {
        let (stalled, begun) = (VoteBatch::new(), Instant::now());
        stalled.clone().linger().await;
        assert_eq!(begun.elapsed(), LINGER);
    }
}
