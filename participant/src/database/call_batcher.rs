//! Lets concurrent callers share one call to the database, such as a sync of the journal or a search for
//! expired holds.
//!
//! Hundreds of branches may need the same call after a failover, or when an item sells out. The calls run one
//! at a time, so without sharing they would queue, and occupy the connections for decisions.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::ResourceError;

/// Batches equivalent calls whose result is a `T`.
#[derive(Debug)]
pub struct CallBatcher<T> {
    /// The number of the next call to begin.
    next: AtomicU64,
    /// The number and result of the last successful call. Locked during a call.
    last: Mutex<Option<(u64, T)>>,
}

impl<T> Default for CallBatcher<T> {
    fn default() -> Self {
        Self {
            next: AtomicU64::new(0),
            last: Mutex::new(None),
        }
    }
}

impl<T: Copy> CallBatcher<T> {
    /// Returns the result of a call that began after this caller arrived: another caller's call if one
    /// exists, or else `call`. Cancel-safe.
    ///
    /// # Errors
    ///
    /// `call` has failed. Callers do not share errors.
    pub async fn run(
        &self,
        call: impl Future<Output = Result<T, ResourceError>>,
    ) -> Result<T, ResourceError> {
        let needed = self.next.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, result)) = *last
            && number >= needed
        {
            return Ok(result);
        }
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let result = call.await?;
        *last = Some((number, result));
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn callers_share_only_a_successful_call_that_began_after_they_arrived() {
        let batcher = CallBatcher::default();
        let sync = async |position: Option<u64>| {
            yield_now().await;
            position.ok_or_else(|| ResourceError::unavailable("reset"))
        };
        let call = async |position| batcher.run(sync(position)).await.ok();
        let synced = join_all([Some(1), None, Some(3), Some(4), None].map(call)).await;
        assert_eq!(synced, [Some(1), None, Some(3), Some(3), Some(3)]);
        assert_eq!(call(Some(6)).await, Some(6));
    }
}
