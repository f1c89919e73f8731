//! Lock holders that block a running call, for `unanimo why`.

use std::time::Duration;

use tokio::time::timeout;
use unanimo_core::TransactionId;

use super::ResourceCalls;
use crate::LockHolder;

/// The timeout is short, because an operator waits for the answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of reported holders.
const MAX_HOLDERS: usize = 16;

impl ResourceCalls {
    /// Asks the resource manager for the holders of the locks that a transaction's running call waits for.
    /// Empty after an error or the timeout.
    pub(crate) async fn lock_holders(&self, transaction: TransactionId) -> Vec<LockHolder> {
        let call = async { self.manager.lock_holders(transaction).await };
        let asked = timeout(
            TIMEOUT,
            self.supervisor.attempt(transaction, "lock_holders", call),
        );
        let mut holders = match asked.await {
            Ok(Ok(holders)) => holders,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        holders.truncate(MAX_HOLDERS);
        holders
    }
}
