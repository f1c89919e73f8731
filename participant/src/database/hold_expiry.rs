//! When a process searches for expired holds: periodically, and after a refusal that they may have caused.

use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::timeout;
use unanimo_core::BUSY;

use super::expired_holds::{ExpiredHolds, HoldSearch};
use crate::ResourceError;

/// The expiry of holds in one process. Off until the service enables holds.
pub struct HoldExpiry {
    enabled: OnceCell<()>,
    expired_holds: ExpiredHolds,
    operation_timeout: Duration,
    interval: Duration,
}

impl HoldExpiry {
    /// `connections` and `operation_timeout` are as in [`ExpiredHolds::new`].
    pub fn new(connections: usize, operation_timeout: Duration, interval: Duration) -> Self {
        Self {
            enabled: OnceCell::new(),
            expired_holds: ExpiredHolds::new(connections, operation_timeout),
            operation_timeout,
            interval,
        }
    }

    /// Enables holds. Runs `start` unless an earlier call has succeeded.
    ///
    /// # Errors
    ///
    /// The error of `start`.
    pub async fn enable(
        &self,
        start: impl Future<Output = Result<(), ResourceError>>,
    ) -> Result<(), ResourceError> {
        self.enabled.get_or_try_init(|| start).await.copied()
    }

    /// The interval between periodic searches.
    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// The running attempts to release holds.
    pub fn expired_holds(&self) -> &ExpiredHolds {
        &self.expired_holds
    }

    /// Runs `search` after a refusal with this reason. None if expired holds cannot have caused the refusal. Otherwise a retry may succeed,
    /// because this process or another one may have released holds.
    pub async fn make_room(
        &self,
        reason: &str,
        search: impl Future<Output = Result<HoldSearch, ResourceError>>,
    ) -> Option<HoldSearch> {
        if !self.enabled.initialized() || reason.starts_with(BUSY) {
            return None;
        }
        match timeout(self.operation_timeout, search).await {
            Ok(Ok(search)) => Some(search),
            Ok(Err(_)) | Err(_) => Some(HoldSearch::Incomplete),
        }
    }
}
