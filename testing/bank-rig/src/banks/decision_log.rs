//! Records when a resource manager received a decision, to measure the time in doubt independently of the
//! participant.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use unanimo_core::{Timestamp, TransactionId};
use unanimo_harness::EventLog;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Durable, LockHolder, Preparation, ResourceError, ResourceManager, Settlement,
};
use unanimo_transport::{Clock as _, SystemClock};

use crate::banks::promise_log::{PromiseLog, ReceivedOperations, append};

/// Decorator that records each received decision as one line in a file: wall clock in milliseconds, and
/// transaction.
///
/// Decisions repeated after a restart are recorded again; the first line counts.
pub(super) struct DecisionLog<R> {
    inner: R,
    decisions: EventLog,
    /// None if the participant has a data folder.
    shared: Option<SharedJournalLogs>,
}

/// The additional files of a participant without a data folder.
struct SharedJournalLogs {
    promises: Arc<EventLog>,
    /// Aborts of unpromised work. They do not count as decisions, because another process may have promised
    /// the same branch.
    releases: EventLog,
    refusals: Arc<EventLog>,
    operations: Arc<ReceivedOperations>,
}

impl<R> DecisionLog<R> {
    /// Appends to this file.
    pub(super) fn new(inner: R, file: &Path) -> io::Result<Self> {
        Ok(Self {
            inner,
            decisions: EventLog::open(file)?,
            shared: None,
        })
    }

    /// Also records promises, aborts of unpromised work, and No votes, in these files.
    pub(crate) fn with_shared_journal(
        self,
        promises: &Path,
        releases: &Path,
        refusals: &Path,
    ) -> io::Result<Self> {
        let shared = Some(SharedJournalLogs {
            promises: Arc::new(EventLog::open(promises)?),
            releases: EventLog::open(releases)?,
            refusals: Arc::new(EventLog::open(refusals)?),
            operations: Arc::default(),
        });
        Ok(Self { shared, ..self })
    }

    fn record(log: &EventLog, transaction: TransactionId) {
        append(log, SystemClock.now(), transaction);
    }
}

#[warn(
    clippy::missing_trait_methods,
    reason = "a default method would bypass the inner resource manager"
)]
impl<R: ResourceManager> ResourceManager for DecisionLog<R> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        if let Some(shared) = &self.shared {
            shared.operations.lock().insert(transaction);
        }
        let prepared = self.inner.prepare(transaction, operation).await?;
        if let (Some(_), Some(shared)) = (prepared.reason(), &self.shared) {
            Self::record(&shared.refusals, transaction);
        }
        Ok(prepared)
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.inner.extend(transaction, redo, operation).await
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.inner.vote(transaction, redo).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        Self::record(&self.decisions, transaction);
        self.inner.commit(transaction, redo).await
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        self.inner.sync().await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        match (&redo, &self.shared) {
            // The work was never promised, and a retried Prepare may still promise the branch.
            (None, _) => {}
            // A promise in a shared journal has an empty redo.
            (Some(redo), Some(shared)) if !redo.is_empty() => Self::record(&shared.releases, transaction),
            (Some(_), _) => Self::record(&self.decisions, transaction),
        }
        self.inner.abort(transaction, redo).await
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.inner.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.inner.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.inner.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.inner.settle(transaction, settlement).await
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.inner.lock_holders(transaction).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.inner.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let inner = self.inner.shared_journal()?;
        let SharedJournalLogs {
            promises,
            refusals,
            operations,
            ..
        } = self.shared.as_ref()?;
        Some(Arc::new(PromiseLog::new(inner, promises, refusals, operations)))
    }

    fn is_unsynced(&self, transaction: TransactionId) -> bool {
        self.inner.is_unsynced(transaction)
    }

    fn waits_for_locks(&self) -> bool {
        self.inner.waits_for_locks()
    }
}

/// The time of each transaction's first decision.
pub(crate) fn read(file: &Path) -> io::Result<BTreeMap<TransactionId, Timestamp>> {
    let mut decisions = BTreeMap::new();
    for line in EventLog::read(file)? {
        let entry = line.split_once(' ').and_then(|(time, transaction)| {
            let time = Timestamp::from_unix_ms(time.parse().ok()?);
            Some((transaction.parse().ok()?, time))
        });
        let Some((transaction, time)) = entry else {
            let error = format!("{}: the line {line:?} is not a decision", file.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        };
        decisions.entry(transaction).or_insert(time);
    }
    Ok(decisions)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use reference_bank::BankName;
    use unanimo_harness::DatabaseProduct;
    use unanimo_participant::ParticipantOptions;

    use super::*;
    use crate::banks::database::Database;
    use crate::banks::mariadb;

    #[test]
    fn the_first_line_of_a_transaction_counts() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("decisions");
        let [one, two] = [1, 2].map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        fs::write(&file, format!("100 {one}\n150 {two}\n900 {one}\n")).unwrap();
        let [at_one, at_two] = [100, 150].map(Timestamp::from_unix_ms);
        assert_eq!(
            read(&file).unwrap(),
            BTreeMap::from([(one, at_one), (two, at_two)])
        );
        fs::write(&file, format!("soon {one}\n")).unwrap();
        assert!(read(&file).unwrap_err().to_string().contains("is not a decision"));
    }

    /// A resource manager without effects, which acknowledges everything.
    struct NullManager;

    impl ResourceManager for NullManager {
        async fn prepare(&self, _: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
            Ok(Preparation::Yes { redo })
        }
        async fn commit(&self, _: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
            Ok(Durable::Already)
        }
        async fn abort(&self, _: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
            Ok(())
        }
        async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn releasing_unpromised_work_is_no_decision_with_a_shared_journal() {
        let folder = tempfile::tempdir().unwrap();
        let [decisions, promises, releases, refusals] =
            ["decisions", "promises", "releases", "refusals"].map(|name| folder.path().join(name));
        let [released, aborted] = [1, 2].map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        let log = DecisionLog::new(NullManager, &decisions).unwrap();
        let log = log.with_shared_journal(&promises, &releases, &refusals).unwrap();
        log.abort(released, Some(Bytes::from("redo"))).await.unwrap();
        log.abort(aborted, Some(Bytes::new())).await.unwrap();
        let recorded = [decisions, releases].map(|file| Vec::from_iter(read(&file).unwrap().into_keys()));
        assert_eq!(recorded, [[aborted], [released]]);
    }

    #[tokio::test]
    async fn a_no_and_a_lookup_without_an_operation_count_as_refusals() {
        let folder = tempfile::tempdir().unwrap();
        let [decisions, promises, releases, refusals] =
            ["decisions", "promises", "releases", "refusals"].map(|name| folder.path().join(name));
        let started = Database::of_bank(BankName::South, DatabaseProduct::MariaDb, folder.path());
        let database = started.await.unwrap();
        let (cluster, name) = ("test".parse().unwrap(), BankName::South.participant());
        let options = ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"]);
        let bank = mariadb::connect(&database.server.url, &options).await.unwrap();
        let log = DecisionLog::new(bank, &decisions).unwrap();
        let log = log.with_shared_journal(&promises, &releases, &refusals).unwrap();
        let journal = log.shared_journal().unwrap();
        let state = journal.heartbeat("127.0.0.1:9").await.unwrap();
        journal.confirm(state.witness.generation, None).await.unwrap();

        let [refused, unknown, retried] =
            [1, 2, 3].map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        log.prepare(refused, Bytes::from("malformed")).await.unwrap();
        // An operation that is cancelled has no vote.
        let cancelled = log.prepare(retried, Bytes::from("malformed"));
        assert!(futures::FutureExt::now_or_never(cancelled).is_none());
        for transaction in [unknown, retried] {
            journal.find(transaction).await.unwrap();
        }
        assert_eq!(
            Vec::from_iter(read(&refusals).unwrap().into_keys()),
            [refused, unknown]
        );
    }

    #[tokio::test]
    async fn commits_and_aborts_with_a_redo_are_recorded_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("decisions");
        let transactions = [1, 2, 3].map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        let [committed, aborted, promised] = transactions;
        let before = SystemClock.now();
        for transaction in [committed, aborted] {
            // Reopened each time, as after a kill.
            let log = DecisionLog::new(NullManager, &file).unwrap();
            log.abort(promised, None).await.unwrap();
            log.prepare(promised, Bytes::new()).await.unwrap();
            log.restore(promised, Bytes::new()).await.unwrap();
            if transaction == committed {
                log.commit(transaction, Bytes::new()).await.unwrap();
            } else {
                log.abort(transaction, Some(Bytes::new())).await.unwrap();
            }
        }
        let noted = read(&file).unwrap();
        assert_eq!(noted.keys().copied().collect::<Vec<_>>(), [committed, aborted]);
        assert!(
            noted
                .values()
                .all(|time| (before..=SystemClock.now()).contains(time)),
            "{noted:?}"
        );
    }
}
