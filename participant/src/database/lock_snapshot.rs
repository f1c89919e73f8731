//! Answers concurrent questions about lock holders from one query, because a hot row makes many operations
//! wait at once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::{LockHolder, ResourceError, TransactionId};

/// The holders for which the operation of each transaction waits.
pub type WaitsByTransaction = BTreeMap<TransactionId, Vec<LockHolder>>;

/// The result of the latest query.
#[derive(Default)]
pub struct LockSnapshot {
    ended_queries: AtomicU64,
    /// Locked during a query.
    waits: Mutex<WaitsByTransaction>,
}

impl LockSnapshot {
    /// The holders for one transaction, from a query that is running, or else from `query`.
    ///
    /// # Errors
    ///
    /// `query` has failed. Callers that have waited for it get no holders.
    pub async fn holders(
        &self,
        transaction: TransactionId,
        query: impl Future<Output = Result<WaitsByTransaction, ResourceError>>,
    ) -> Result<Vec<LockHolder>, ResourceError> {
        let ended = self.ended_queries.load(Ordering::SeqCst);
        let mut waits = self.waits.lock().await;
        if self.ended_queries.load(Ordering::SeqCst) == ended {
            waits.clear();
            let found = query.await;
            self.ended_queries.fetch_add(1, Ordering::SeqCst);
            *waits = found?;
        }
        Ok(waits.get(&transaction).cloned().unwrap_or_default())
    }
}
