//! The tasks of the driver, which end when the node stops.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns tasks, and joins them at shutdown.
#[derive(Default)]
pub(in crate::driver) struct DriverTasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl DriverTasks {
    pub(in crate::driver) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.tracker.spawn(task)
    }

    /// Runs a future until [`cancel`](Self::cancel). None if it was cancelled.
    pub(in crate::driver) fn until_cancelled<F: Future>(
        &self,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        self.stop.clone().run_until_cancelled_owned(future)
    }

    pub(in crate::driver) fn cancel(&self) {
        self.stop.cancel();
    }

    /// Waits until all tasks have ended, for `limit` at most.
    pub(in crate::driver) async fn wait(&self, limit: Duration) {
        self.tracker.close();
        if timeout(limit, self.tracker.wait()).await.is_err() {
            tracing::warn!("shutdown timeout: transaction tasks are still running");
        }
    }
}
