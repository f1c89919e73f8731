//! Compares this run's promises with the server's, and reports promises that were lost and transactions that
//! reappeared.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use unanimo_participant::database::{count_lost, count_reappeared, sweep};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;

use super::start::StartCheck;
use crate::branch::branches::Branches;
use crate::journal::tables;
use crate::metrics::Metrics;
use crate::promise::{ORPHAN_AGE, PromiseKind};
use crate::reservation_table as table;
use crate::server::{OpenPromise, Server};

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

    /// Runs one round: see [`sweep`].
    pub(crate) async fn run(
        &self,
        interval: Duration,
        aborts: impl Future<Output = Result<(), ResourceError>>,
    ) {
        let (participant, check) = (&self.server.names.participant, || self.check_promises());
        sweep(participant, interval, aborts, check, self.metrics.failed_sweeps()).await;
    }

    /// Checks the promises, and updates the metrics. Does not roll back promises that have reappeared,
    /// because this run may have committed them.
    async fn check_promises(&self) -> Result<(), ResourceError> {
        let before = self.branches.promised();
        let open = self.list().await?;
        let list_again = async { Ok(self.own(&self.list().await?)) };
        let (participant, is_known) = (&self.server.names.participant, |one| self.branches.is_known(one));
        let mut reappeared = count_reappeared(participant, self.own(&open), is_known, list_again).await?;
        if self.shares_journal && !self.start.reserves() {
            reappeared += self.count_unrecorded().await?;
        }
        let lost = self.count_lost(before, &open).await?;
        let oldest = open.iter().map(|one| one.age).max().unwrap_or_default();
        self.metrics.set(open.len(), oldest, lost, reappeared);
        Ok(())
    }

    /// Counts this run's promises that the server has lost.
    pub(crate) async fn count_lost_promises(&self) -> Result<usize, ResourceError> {
        let before = self.branches.promised();
        self.count_lost(before, &self.list().await?).await
    }

    /// The participant's promises at the server.
    async fn list(&self) -> Result<Vec<OpenPromise>, ResourceError> {
        if self.start.reserves() {
            return table::list_open(&self.server).await;
        }
        let prepared = self.server.prepared().await?.into_iter();
        let open = prepared.map(|one| OpenPromise {
            transaction: one.transaction,
            age: one.age,
            is_from_this_run: one.incarnation == self.server.names.incarnation,
        });
        Ok(open.collect())
    }

    /// The promises that this run has made, and that only it can end. With a shared journal any process can
    /// end a promise.
    fn own(&self, open: &[OpenPromise]) -> Vec<TransactionId> {
        let own = open
            .iter()
            .filter(|one| one.is_from_this_run && !self.shares_journal);
        own.map(|one| one.transaction).collect()
    }

    /// Counts the prepared transactions that no process will end, because the journal has no record of them.
    async fn count_unrecorded(&self) -> Result<usize, ResourceError> {
        let query = tables::unrecorded(&self.server.names, ORPHAN_AGE);
        let rows = self.server.rows(&query).await?;
        for row in &rows {
            let (participant, prepared) = (&self.server.names.participant, column(Some(row), 0));
            tracing::error!(%participant, prepared, "orphaned prepared transaction: unanimo_promises has no record of it, so no \
                process inquires; get the decision with `unanimo why`, then run COMMIT PREPARED or ROLLBACK PREPARED");
        }
        Ok(rows.len())
    }

    /// Logs and counts the promises that are missing from the server's list. The caller reads `promised`
    /// before `open`, so that a promise made in between does not count as lost.
    async fn count_lost(
        &self,
        mut promised: Vec<TransactionId>,
        open: &[OpenPromise],
    ) -> Result<usize, ResourceError> {
        let listed: BTreeSet<TransactionId> = open.iter().map(|one| one.transaction).collect();
        promised.retain(|one| !listed.contains(one));
        let is_lost = |one| async move {
            let is_at_server = match self.start.kind() {
                PromiseKind::Reserved => table::has_reserved(&self.server, one).await?,
                PromiseKind::Prepared => self.server.has_mark(one).await?,
            };
            Ok(!is_at_server && self.branches.promised().contains(&one))
        };
        count_lost(&self.server.names.participant, promised, is_lost).await
    }
}
