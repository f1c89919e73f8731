//! The background tasks of the driver.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns the tasks of the driver, and joins them when the node stops.
#[derive(Clone, Default)]
pub(super) struct DriverTasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl DriverTasks {
    pub(super) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.tracker.spawn(task)
    }

    /// Runs a future until [`cancel`](Self::cancel). None if it was cancelled.
    pub(super) fn until_cancelled<F: Future>(
        &self,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        self.stop.clone().run_until_cancelled_owned(future)
    }

    pub(super) fn cancel(&self) {
        self.stop.cancel();
    }

    /// Waits until all tasks have ended, for `limit` at most.
    pub(super) async fn wait(&self, limit: Duration) {
        self.tracker.close();
        if timeout(limit, self.tracker.wait()).await.is_err() {
            tracing::warn!("shutdown timeout: transaction tasks are still running");
        }
    }
}
