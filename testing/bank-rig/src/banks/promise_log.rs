//! Records the votes of a bank whose journal is in its database, because that journal deletes old promises.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash, Timestamp, TransactionId};
use unanimo_harness::EventLog;
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_transport::{Clock as _, SystemClock};

/// Decorator that records each promise in the format of the [decision log](super::decision_log), with the
/// time just before the journal recorded the promise.
pub(crate) struct PromiseLog {
    inner: Arc<dyn SharedJournal>,
    promises: Arc<EventLog>,
    refusals: Arc<EventLog>,
    operations: Arc<ReceivedOperations>,
}

/// The transactions whose operation this process has received.
#[derive(Default)]
pub(super) struct ReceivedOperations(Mutex<BTreeSet<TransactionId>>);

impl ReceivedOperations {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeSet<TransactionId>> {
        self.0.lock()
    }
}

impl PromiseLog {
    pub(super) fn new(
        inner: Arc<dyn SharedJournal>,
        promises: &Arc<EventLog>,
        refusals: &Arc<EventLog>,
        operations: &Arc<ReceivedOperations>,
    ) -> Self {
        Self {
            inner,
            promises: Arc::clone(promises),
            refusals: Arc::clone(refusals),
            operations: Arc::clone(operations),
        }
    }
}

/// Appends a line to a log of votes or decisions. Without its decision's line, a branch counts as in doubt
/// until the end of the run.
pub(super) fn append(log: &EventLog, at: Timestamp, transaction: TransactionId) {
    if let Err(error) = log.append(&format!("{} {transaction}", at.unix_ms())) {
        tracing::error!(%transaction, %error, "cannot record the time of a vote or decision");
    }
}

#[warn(
    clippy::missing_trait_methods,
    reason = "a default method would bypass the inner journal"
)]
impl SharedJournal for PromiseLog {
    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        Box::pin(async move {
            let before = SystemClock.now();
            let promise = self.inner.promise(transaction, request, record).await?;
            if matches!(promise, Promise::Yes(_)) {
                append(&self.promises, before, transaction);
            }
            Ok(promise)
        })
    }

    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        self.inner.heartbeat(address)
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        self.inner.confirm(generation, identity)
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.inner.leave()
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(async move {
            let found = self.inner.find(transaction).await?;
            // Without the operation and without a promise, this process can only vote No.
            if found == Lookup::Nothing && !self.operations.lock().contains(&transaction) {
                append(&self.refusals, SystemClock.now(), transaction);
            }
            Ok(found)
        })
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        self.inner.lock(transaction)
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        self.inner.unlock(transaction)
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        self.inner.open_promises()
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        self.inner.settle(transaction, request)
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        self.inner.sync()
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        self.inner.close_below(below)
    }
}
