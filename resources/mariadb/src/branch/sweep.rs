//! Periodic check of the server: measures the promises, and reports those that were lost.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use unanimo_participant::{ResourceError, TransactionId};

use super::database::{Database, Promises};

/// Sweeps until the database is dropped.
pub(crate) async fn keep_sweeping(database: Weak<Database>, promises: Promises, pause: Duration) {
    loop {
        tokio::time::sleep(pause).await;
        let Some(database) = database.upgrade() else {
            return;
        };
        if let Err(error) = database.sweep(promises).await {
            let participant = &database.names.participant;
            tracing::warn!(%participant, %error, "cannot check the promises; retrying");
        }
    }
}

impl Database {
    async fn sweep(&self, promises: Promises) -> Result<(), ResourceError> {
        let before = self.branches.promised();
        let listed = match promises {
            Promises::Reserved => self.reservations().await?,
            Promises::Prepared => {
                // Aborts the interrupted branches of a participant that was stopped in this process. Without the abort they would keep
                // their locks until the next start.
                for transaction in self.branches.all_interrupted() {
                    self.abort(transaction, self.names.incarnation).await?;
                }
                let prepared = self.recover().await?.into_iter();
                prepared.map(|(transaction, _)| transaction).collect()
            }
        };
        let listed: BTreeSet<TransactionId> = listed.into_iter().collect();
        let lost = self.count_lost(before, &listed).await?;
        let oldest = listed.first().map(|oldest| age(*oldest));
        self.metrics.show(listed.len(), oldest.unwrap_or_default(), lost);
        Ok(())
    }

    /// Counts the promises that the server has lost. `before` was read before `listed`.
    async fn count_lost(
        &self,
        before: Vec<TransactionId>,
        listed: &BTreeSet<TransactionId>,
    ) -> Result<usize, ResourceError> {
        let mut lost = 0;
        for transaction in before.into_iter().filter(|one| !listed.contains(one)) {
            // The promise may have ended since `listed` was read.
            let is_committed = self.has_mark(transaction).await?;
            if !is_committed && self.branches.promised().contains(&transaction) {
                lost += 1;
                let participant = &self.names.participant;
                tracing::error!(%participant, %transaction, "the server has lost a promise: it was ended by hand, or a replica without \
                    it has become the primary; docs/operations/runbook.md, \"Branches changed by hand\"");
            }
        }
        Ok(lost)
    }
}

/// Time since the transaction's start, from the timestamp in its id.
fn age(transaction: TransactionId) -> Duration {
    let began = UNIX_EPOCH + Duration::from_millis(transaction.timestamp().unix_ms());
    SystemTime::now().duration_since(began).unwrap_or_default()
}
