//! Periodic check of the server: exports the number and age of the promises, and reports those that were lost
//! or have reappeared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use unanimo_participant::database::{abort_interrupted, count_lost, count_reappeared, sweep};
use unanimo_participant::{ResourceError, TransactionId};

use super::database::Database;
use super::table;
use super::xa::XaBranches;
use crate::metrics::Metrics;

/// The promises of a run: reservations or XA branches.
pub(crate) trait PromiseSource: Send + Sync + 'static {
    fn database(&self) -> &Database;

    /// Tries to abort every interrupted branch that would keep its locks, and returns the first error.
    /// Reservations keep no locks.
    fn abort_interrupted(&self) -> impl Future<Output = Result<(), ResourceError>> + Send {
        async { Ok(()) }
    }

    /// The promises that the server has.
    fn list(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send;

    /// The promises at the server that this run has made and no other process can end.
    fn list_own(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send;
}

/// The source for a participant with reservations. With XA, the source is [`XaBranches`], which owns the
/// `Database`.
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
        let (branches, run) = (self.database().branches(), self.database().names().incarnation);
        let is_interrupted = |one| branches.interrupted(one).is_some();
        // Interrupted branches belong to a participant that was stopped in this process, and would keep their
        // locks until the next start.
        abort_interrupted(branches.all_interrupted(), is_interrupted, |one| {
            self.abort(one, run)
        })
        .await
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
pub(crate) fn spawn_sweeps(source: &Arc<impl PromiseSource>, interval: Duration) {
    let metrics = Metrics::new(&source.database().names().participant);
    let source = Arc::downgrade(source);
    tokio::spawn(async move {
        let ages = PromiseAges::default();
        loop {
            tokio::time::sleep(interval).await;
            let Some(source) = source.upgrade() else {
                return;
            };
            // Until the participant has started, another process may own the data folder. A query would
            // trigger the takeover, which would kill that process's connections.
            if source.database().has_taken_over() {
                let participant = &source.database().names().participant;
                let check = || check_promises(&*source, &metrics, &ages);
                let aborts = source.abort_interrupted();
                sweep(participant, interval, aborts, check, metrics.failed_sweeps()).await;
            }
        }
    });
}

async fn check_promises(
    source: &impl PromiseSource,
    metrics: &Metrics,
    ages: &PromiseAges,
) -> Result<(), ResourceError> {
    let database = source.database();
    let (participant, branches) = (&database.names().participant, database.branches());
    let mut missing = branches.promised();
    let listed: BTreeSet<TransactionId> = source.list().await?.into_iter().collect();
    missing.retain(|one| !listed.contains(one));
    let is_lost =
        |one| async move { Ok(!database.has_mark(one).await? && branches.promised().contains(&one)) };
    let lost = count_lost(participant, missing, is_lost).await?;
    let is_known = |one| branches.is_known(one);
    let reappeared =
        count_reappeared(participant, listed.iter().copied(), is_known, source.list_own()).await?;
    metrics.set(listed.len(), ages.update(&listed), lost, reappeared);
    Ok(())
}

/// When a sweep first listed each promise. `XA RECOVER` gives no time, and the timestamp in an id may be far
/// older than the promise: the request may be a retry, or the initiator's clock may lag.
#[derive(Default)]
struct PromiseAges(Mutex<BTreeMap<TransactionId, Instant>>);

impl PromiseAges {
    /// Tracks exactly the listed promises, and returns the age of the oldest, or zero.
    fn update(&self, listed: &BTreeSet<TransactionId>) -> Duration {
        let now = Instant::now();
        let mut first_listed = self.0.lock();
        first_listed.retain(|transaction, _| listed.contains(transaction));
        for transaction in listed {
            first_listed.entry(*transaction).or_insert(now);
        }
        first_listed
            .values()
            .min()
            .map_or(Duration::ZERO, |first| now - *first)
    }
}
