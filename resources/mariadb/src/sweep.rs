//! Periodic check of the server: exports the number and age of the promises, and reports those that were lost or have reappeared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use unanimo_participant::database::{count_lost, count_reappeared};
use unanimo_participant::{ResourceError, TransactionId};

use crate::branch::database::Database;
use crate::metrics::Metrics;
use crate::table;
use crate::xa_branch::XaBranches;

/// The promises of a run: reservations or XA branches.
pub(crate) trait PromiseSource: Send + Sync + 'static {
    fn database(&self) -> &Database;

    /// Tries to abort every interrupted branch that would keep its locks, and returns the first error. Reservations keep no locks.
    fn abort_interrupted(&self) -> impl Future<Output = Result<(), ResourceError>> + Send {
        async { Ok(()) }
    }

    /// The promises that the server has.
    fn list(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send;

    /// Those of them that this run has made, and that only it can end.
    fn list_own(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send;
}

/// The source for a participant with reservations. With XA, the source is [`XaBranches`], which owns the `Database`.
impl PromiseSource for Database {
    fn database(&self) -> &Database {
        self
    }

    async fn list(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.reservations().await
    }

    async fn list_own(&self) -> Result<Vec<TransactionId>, ResourceError> {
        if self.names().shares_journal {
            return Ok(Vec::new());
        }
        let rows: Vec<String> = self.read(&table::own_reservations(self.names())).await?;
        Ok(rows.iter().filter_map(|row| row.parse().ok()).collect())
    }
}

impl PromiseSource for XaBranches {
    fn database(&self) -> &Database {
        XaBranches::database(self)
    }

    async fn abort_interrupted(&self) -> Result<(), ResourceError> {
        let database = self.database();
        let mut aborted = Ok(());
        // Interrupted branches belong to a participant that was stopped in this process, and would keep their locks until the next start.
        for transaction in database.branches().all_interrupted() {
            // The participant may have retried the operation during an earlier abort of this loop.
            if database.branches().interrupted(transaction).is_some() {
                aborted = aborted.and(self.abort(transaction, database.names().incarnation).await);
            }
        }
        aborted
    }

    async fn list(&self) -> Result<Vec<TransactionId>, ResourceError> {
        let prepared = self.database().recover().await?.into_iter();
        Ok(prepared.map(|(transaction, _)| transaction).collect())
    }

    async fn list_own(&self) -> Result<Vec<TransactionId>, ResourceError> {
        let (prepared, run) = (
            self.database().recover().await?,
            self.database().names().incarnation,
        );
        let own = prepared
            .into_iter()
            .filter(|(_, incarnation)| *incarnation == run);
        Ok(own.map(|(transaction, _)| transaction).collect())
    }
}

/// Spawns a task that sweeps until `source` is dropped.
pub(crate) fn spawn_sweeps(source: &Arc<impl PromiseSource>, pause: Duration) {
    let metrics = Metrics::new(&source.database().names().participant);
    let source = Arc::downgrade(source);
    tokio::spawn(async move {
        let mut ages = PromiseAges::default();
        loop {
            tokio::time::sleep(pause).await;
            let Some(source) = source.upgrade() else {
                return;
            };
            if let Err(error) = sweep(&*source, &metrics, &mut ages).await {
                let participant = &source.database().names().participant;
                tracing::warn!(%participant, %error, "cannot abort an interrupted branch or check the promises; retrying");
            }
        }
    });
}

async fn sweep(
    source: &impl PromiseSource,
    metrics: &Metrics,
    ages: &mut PromiseAges,
) -> Result<(), ResourceError> {
    let database = source.database();
    // Until the participant has started, another process may own the data folder. A query would kill that process's connections.
    if !database.has_taken_over() {
        return Ok(());
    }
    let (participant, branches) = (&database.names().participant, database.branches());
    let mut missing = branches.promised();
    // Returned last, because one stuck branch must not freeze the metrics.
    let aborted = source.abort_interrupted().await;
    let listed: BTreeSet<TransactionId> = source.list().await?.into_iter().collect();
    missing.retain(|one| !listed.contains(one));
    let is_lost =
        |one| async move { Ok(!database.has_mark(one).await? && branches.promised().contains(&one)) };
    let lost = count_lost(participant, missing, is_lost).await?;
    let is_known = |one| branches.is_known(one);
    let reappeared =
        count_reappeared(participant, listed.iter().copied(), is_known, source.list_own()).await?;
    metrics.set(listed.len(), ages.update(&listed), lost, reappeared);
    aborted
}

/// When a sweep first listed each promise. `XA RECOVER` gives no time, and the timestamp in an id may be far older than the promise: the
/// request may be a retry, or the initiator's clock may lag.
#[derive(Default)]
struct PromiseAges(BTreeMap<TransactionId, Instant>);

impl PromiseAges {
    /// Keeps the listed promises, and returns the age of the oldest, or zero.
    fn update(&mut self, listed: &BTreeSet<TransactionId>) -> Duration {
        let now = Instant::now();
        self.0.retain(|transaction, _| listed.contains(transaction));
        for transaction in listed {
            self.0.entry(*transaction).or_insert(now);
        }
        self.0.values().min().map_or(Duration::ZERO, |first| now - *first)
    }
}
