//! Periodic check of the server: ends interrupted calls, and reports promises that were lost and transactions that reappeared.

use std::collections::{BTreeSet, HashSet};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use unanimo_participant::{ResourceError, TransactionId};

use crate::branch::database::{Database, Promises};
use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::journal::tables;

/// Sweeps until the database is dropped.
pub(crate) async fn keep_sweeping<D: Driver>(database: Weak<Database<D>>, pause: Duration) {
    loop {
        tokio::time::sleep(pause).await;
        let Some(database) = database.upgrade() else {
            return;
        };
        if let Err(error) = database.sweep().await {
            let participant = &database.server.names.participant;
            tracing::warn!(%participant, %error, "cannot check the prepared transactions; retrying");
        }
    }
}

impl<D: Driver> Database<D> {
    async fn sweep(&self) -> Result<(), ResourceError> {
        if self.promises.get() == Some(&Promises::Reserved) {
            return self.sweep_reservations().await;
        }
        for transaction in self.branches.all_interrupted() {
            self.abort(transaction).await?;
        }
        let (before, known) = (self.branches.promised(), self.branches.known());
        let prepared = self.server.prepared().await?;
        // Reappeared transactions are only reported, not rolled back, because this run may have committed them.
        let start = self.server.names.incarnation;
        let own = prepared.iter().filter(|one| one.incarnation == start);
        let mut reappeared = own.filter(|one| self.has_ended(one.transaction, &known)).count();
        if self.shares_journal {
            reappeared += self.count_unrecorded().await?;
        }
        let lost = self
            .count_lost(before, prepared.iter().map(|one| one.transaction).collect())
            .await?;
        let oldest = prepared.iter().map(|one| one.age).max();
        self.metrics
            .show(prepared.len(), oldest.unwrap_or_default(), lost, reappeared);
        Ok(())
    }

    /// Counts the prepared transactions that no process will end, because the journal has no record of them.
    async fn count_unrecorded(&self) -> Result<usize, ResourceError> {
        let rows = self.server.rows(&tables::unrecorded(&self.server.names)).await?;
        for row in &rows {
            let (participant, prepared) = (&self.server.names.participant, column(Some(row), 0));
            tracing::error!(%participant, prepared, "the server keeps a transaction prepared whose record is missing in unanimo_promises, so \
                that no process asks for its decision; `unanimo why` shows it, and COMMIT PREPARED or ROLLBACK PREPARED applies it");
        }
        Ok(rows.len())
    }

    /// Checks reservations. Does not end interrupted calls, because the participant cancels their reservations.
    async fn sweep_reservations(&self) -> Result<(), ResourceError> {
        let (before, known) = (self.branches.promised(), self.branches.known());
        let open = self.reservations().await?;
        // With a shared journal no process keeps its promises in memory, so every reservation would look as if it had ended.
        let own = open
            .iter()
            .filter(|one| one.is_from_this_run && !self.shares_journal);
        let reappeared = own.filter(|one| self.has_ended(one.transaction, &known)).count();
        let oldest = open.iter().map(|one| one.age).max().unwrap_or_default();
        let listed = open.iter().map(|one| one.transaction).collect();
        let lost = self.count_lost(before, listed).await?;
        self.metrics.show(open.len(), oldest, lost, reappeared);
        Ok(())
    }

    /// Whether this run has ended a promise that the server still lists. If so, logs an error. `known` was read before the server's list.
    fn has_ended(&self, transaction: TransactionId, known: &HashSet<TransactionId>) -> bool {
        let has_ended = !known.contains(&transaction) && !self.branches.is_known(transaction);
        if has_ended {
            let participant = &self.server.names.participant;
            tracing::error!(%participant, %transaction, "an ended promise has reappeared at the server: a standby that lacks its \
                end has become the primary; restart the service, which compares its journal with the server");
        }
        has_ended
    }

    /// Counts the promises that the server has lost. `before` was read before `listed`.
    pub(crate) async fn count_lost(
        &self,
        before: Vec<TransactionId>,
        listed: BTreeSet<TransactionId>,
    ) -> Result<usize, ResourceError> {
        let missing = before
            .into_iter()
            .filter(|transaction| !listed.contains(transaction));
        let mut lost = 0;
        for transaction in missing {
            // The promise may have ended between the two reads.
            let is_committed = match self.promises.get() {
                Some(Promises::Reserved) => self.has_reserved(transaction).await?,
                _ => self.server.has_mark(transaction).await?,
            };
            if !is_committed && self.branches.promised().contains(&transaction) {
                lost += 1;
                let participant = &self.server.names.participant;
                tracing::error!(%participant, %transaction, "the server has lost a promise: it was rolled back by hand, or a \
                    stale standby has become the primary; docs/operations/runbook.md, \"Branches changed by hand\"");
            }
        }
        Ok(lost)
    }

    /// Warns if the server's limits are too low for this number of processes, once for each new maximum.
    pub(crate) fn check_limits(&self, processes: usize) {
        if self.most_processes.fetch_max(processes, Ordering::Relaxed) >= processes {
            return;
        }
        let mut demand = match self.promises.get() {
            Some(Promises::Reserved) => self.demand.reserving(self.decisions.size),
            Some(Promises::Prepared) | None => self.demand,
        };
        if self.has_holds.initialized() {
            demand.connections += self.holds.size;
        }
        for setting in self.limits.too_low(demand, processes) {
            let participant = &self.server.names.participant;
            tracing::warn!(%participant, processes, "the server's limits are too low for all processes under load: {setting}");
        }
    }
}
