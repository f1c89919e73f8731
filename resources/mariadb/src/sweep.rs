//! Periodic check of the server: measures the promises, and reports those that were lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use unanimo_participant::{ResourceError, TransactionId};

use crate::branch::database::Database;
use crate::metrics::Metrics;
use crate::xa_branch::XaBranches;

/// The promises of a run: reservations or XA branches.
pub(crate) trait PromiseSource: Send + Sync + 'static {
    fn database(&self) -> &Database;

    /// Aborts interrupted branches that would keep their locks. Reservations keep none.
    fn abort_interrupted(&self) -> impl Future<Output = Result<(), ResourceError>> + Send {
        async { Ok(()) }
    }

    /// The promises that the server has.
    fn list(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send;
}

/// The reservations. With XA, the database belongs to [`XaBranches`], which is the source instead.
impl PromiseSource for Database {
    fn database(&self) -> &Database {
        self
    }

    async fn list(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.reservations().await
    }
}

impl PromiseSource for XaBranches {
    fn database(&self) -> &Database {
        XaBranches::database(self)
    }

    async fn abort_interrupted(&self) -> Result<(), ResourceError> {
        let database = self.database();
        // They belong to a participant that was stopped in this process, and would keep their locks until the next start.
        for transaction in database.branches().all_interrupted() {
            self.abort(transaction, database.names().incarnation).await?;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<TransactionId>, ResourceError> {
        let prepared = self.database().recover().await?.into_iter();
        Ok(prepared.map(|(transaction, _)| transaction).collect())
    }
}

/// Spawns a task that sweeps until `source` is dropped.
pub(crate) fn spawn_sweeps(source: &Arc<impl PromiseSource>, pause: Duration) {
    let metrics = Metrics::new(&source.database().names().participant);
    let source = Arc::downgrade(source);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(pause).await;
            let Some(source) = source.upgrade() else {
                return;
            };
            if let Err(error) = sweep(&*source, &metrics).await {
                let participant = &source.database().names().participant;
                tracing::warn!(%participant, %error, "cannot check the promises; retrying");
            }
        }
    });
}

async fn sweep(source: &impl PromiseSource, metrics: &Metrics) -> Result<(), ResourceError> {
    let database = source.database();
    let before = database.branches().promised();
    source.abort_interrupted().await?;
    let listed: BTreeSet<TransactionId> = source.list().await?.into_iter().collect();
    let lost = count_lost(database, before, &listed).await?;
    let oldest = listed.first().map(|oldest| age(*oldest));
    metrics.set(listed.len(), oldest.unwrap_or_default(), lost);
    Ok(())
}

/// Counts the promises that the server has lost. `before` was read before `listed`.
async fn count_lost(
    database: &Database,
    before: Vec<TransactionId>,
    listed: &BTreeSet<TransactionId>,
) -> Result<usize, ResourceError> {
    let mut lost = 0;
    for transaction in before.into_iter().filter(|one| !listed.contains(one)) {
        // The promise may have ended since `listed` was read.
        let is_committed = database.has_mark(transaction).await?;
        if !is_committed && database.branches().promised().contains(&transaction) {
            lost += 1;
            let participant = &database.names().participant;
            tracing::error!(%participant, %transaction, "the server has lost a promise: it was ended by hand, or lost in a failover \
                to a stale replica; docs/operations/runbook.md, \"Branches changed by hand\"");
        }
    }
    Ok(lost)
}

/// Time since the transaction's start, from the timestamp in its id.
fn age(transaction: TransactionId) -> Duration {
    let began = UNIX_EPOCH + Duration::from_millis(transaction.timestamp().unix_ms());
    SystemTime::now().duration_since(began).unwrap_or_default()
}
