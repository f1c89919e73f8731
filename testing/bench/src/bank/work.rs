//! Work that takes a bank time but no processor, like a call to another service. It makes the bank's capacity
//! so small that a load generator on the same machine can offer ten times as much.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::settings::AdapterSettings;

/// The work of each operation. Clones share their workers.
#[derive(Clone)]
pub(super) struct Work {
    mean: Option<Duration>,
    /// Bounds a bank on files as its connections bound a bank in a database.
    workers: Arc<Semaphore>,
}

impl Default for Work {
    /// No work.
    fn default() -> Self {
        Self::new(AdapterSettings::default())
    }
}

impl Work {
    pub(super) fn new(settings: AdapterSettings) -> Self {
        Self {
            mean: settings.work_ms.map(|ms| Duration::from_millis(ms.into())),
            workers: Arc::new(Semaphore::new(settings.workers())),
        }
    }

    pub(super) async fn perform(&self) {
        let Some(mean) = self.mean else { return };
        // The semaphore is never closed.
        let _worker = self.workers.acquire().await;
        // With equal times the workers would finish in waves, which a short measurement miscounts.
        sleep(mean.mul_f64(rand::random_range(0.75..1.25))).await;
    }
}
