//! Compares this run's promises with the server's, and reports promises that were lost and transactions that reappeared.

use std::collections::BTreeSet;
use std::sync::Arc;

use unanimo_participant::database::find_reappeared;
use unanimo_participant::{ResourceError, TransactionId};

use super::start::StartCheck;
use crate::branch::branches::Branches;
use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::journal::tables;
use crate::metrics::Metrics;
use crate::reservation_table::{self as table, OpenReservation};
use crate::server::{PreparedTransaction, Server};

pub(crate) struct PromiseSweep<D: Driver> {
    server: Arc<Server>,
    branches: Arc<Branches<D>>,
    start: Arc<StartCheck>,
    metrics: Metrics,
    shares_journal: bool,
}

impl<D: Driver> PromiseSweep<D> {
    pub(crate) fn new(
        server: &Arc<Server>,
        branches: &Arc<Branches<D>>,
        start: &Arc<StartCheck>,
        shares_journal: bool,
    ) -> Self {
        Self {
            server: Arc::clone(server),
            branches: Arc::clone(branches),
            start: Arc::clone(start),
            metrics: Metrics::new(&server.names.participant),
            shares_journal,
        }
    }

    /// Checks prepared transactions, and updates the metrics.
    pub(crate) async fn sweep_prepared(&self) -> Result<(), ResourceError> {
        let before = self.branches.promised();
        let prepared = self.server.prepared().await?;
        let own = |prepared: &[PreparedTransaction]| -> Vec<TransactionId> {
            let own = prepared
                .iter()
                .filter(|one| one.incarnation == self.server.names.incarnation);
            own.map(|one| one.transaction).collect()
        };
        let list_again = async { Ok(own(&self.server.prepared().await?)) };
        let mut reappeared = self.count_reappeared(own(&prepared), list_again).await?;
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
            tracing::error!(%participant, prepared, "orphaned prepared transaction: unanimo_promises has no record of it, so no \
                process inquires; get the decision with `unanimo why`, then run COMMIT PREPARED or ROLLBACK PREPARED");
        }
        Ok(rows.len())
    }

    /// Checks reservations, and updates the metrics.
    pub(crate) async fn sweep_reservations(&self) -> Result<(), ResourceError> {
        let before = self.branches.promised();
        let open = table::list_open(&self.server).await?;
        // With a shared journal no process keeps its promises in memory, so every reservation would look as if it had ended.
        let own = |open: &[OpenReservation]| -> Vec<TransactionId> {
            let own = open
                .iter()
                .filter(|one| one.is_from_this_run && !self.shares_journal);
            own.map(|one| one.transaction).collect()
        };
        let list_again = async { Ok(own(&table::list_open(&self.server).await?)) };
        let reappeared = self.count_reappeared(own(&open), list_again).await?;
        let oldest = open.iter().map(|one| one.age).max().unwrap_or_default();
        let listed = open.iter().map(|one| one.transaction).collect();
        let lost = self.count_lost(before, listed).await?;
        self.metrics.show(open.len(), oldest, lost, reappeared);
        Ok(())
    }

    /// Logs and counts the promises of [`find_reappeared`]. Does not roll them back, because this run may have committed them.
    async fn count_reappeared(
        &self,
        listed: Vec<TransactionId>,
        list_again: impl Future<Output = Result<Vec<TransactionId>, ResourceError>>,
    ) -> Result<usize, ResourceError> {
        let reappeared = find_reappeared(listed, |one| self.branches.is_known(one), list_again).await?;
        for transaction in &reappeared {
            let participant = &self.server.names.participant;
            tracing::error!(%participant, %transaction, "an ended promise has reappeared at the server, after a failover to a \
                stale standby; restart the service, which compares its journal with the server");
        }
        Ok(reappeared.len())
    }

    /// Counts this run's promises that the server has lost.
    pub(crate) async fn count_lost_promises(&self) -> Result<usize, ResourceError> {
        let before = self.branches.promised();
        let listed = match self.start.reserves() {
            true => table::list_open(&self.server)
                .await?
                .iter()
                .map(|one| one.transaction)
                .collect(),
            false => self
                .server
                .prepared()
                .await?
                .iter()
                .map(|one| one.transaction)
                .collect(),
        };
        self.count_lost(before, listed).await
    }

    /// Logs and counts the promises that are missing in the server's list. `before` was read before `listed`.
    async fn count_lost(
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
            let is_committed = match self.start.reserves() {
                true => table::has_reserved(&self.server, transaction).await?,
                false => self.server.has_mark(transaction).await?,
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
}
