//! Lets concurrent callers share one sync of the journal.
//!
//! After a failover a process looks up hundreds of promises, and each lookup needs a sync. All syncs write the same row, so separate ones
//! would queue at the server and occupy the connections for decisions.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;
use unanimo_core::table::Witness;
use unanimo_participant::ResourceError;

#[derive(Default)]
pub(crate) struct SyncBatcher {
    /// The number of the next sync to begin.
    next: AtomicU64,
    /// The number and result of the last successful sync. Locked during a sync.
    last: Mutex<Option<(u64, Witness)>>,
}

impl SyncBatcher {
    /// The result of a sync that began after this call: that of another caller, or else `sync`. Cancel-safe.
    pub(crate) async fn run(
        &self,
        sync: impl Future<Output = Result<Witness, ResourceError>>,
    ) -> Result<Witness, ResourceError> {
        let needed = self.next.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, witness)) = *last
            && number >= needed
        {
            return Ok(witness);
        }
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let witness = sync.await?;
        *last = Some((number, witness));
        Ok(witness)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::task::yield_now;
    use unanimo_core::{Generation, Position};

    use super::*;

    #[tokio::test]
    async fn callers_share_only_a_successful_sync_that_began_after_their_call() {
        let batcher = SyncBatcher::default();
        let sync = async |position: Option<u64>| {
            yield_now().await;
            Ok(Witness {
                generation: Generation(1),
                position: Position(position.ok_or_else(|| ResourceError::unavailable("reset"))?),
            })
        };
        let call = async |position| Some(batcher.run(sync(position)).await.ok()?.position.0);
        let synced = join_all([Some(1), None, Some(3), Some(4), None].map(call)).await;
        assert_eq!(synced, [Some(1), None, Some(3), Some(3), Some(3)]);
        assert_eq!(call(Some(6)).await, Some(6));
    }
}
