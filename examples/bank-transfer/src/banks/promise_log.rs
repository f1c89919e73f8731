//! Records the promises of a bank whose journal is in its database, because that journal deletes old promises.

use std::sync::Arc;

use bytes::Bytes;
use local_processes::EventLog;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash, TransactionId};
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_proto::transport::{Clock as _, SystemClock};

/// Decorator that records each promise in the format of the [decision log](crate::DecisionLog), with the time just before the journal
/// recorded the promise.
pub(crate) struct PromiseLog {
    pub(crate) inner: Arc<dyn SharedJournal>,
    pub(crate) promises: Arc<EventLog>,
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
            let before = SystemClock.now().unix_ms();
            let promise = self.inner.promise(transaction, request, record).await?;
            if matches!(promise, Promise::Yes(_)) {
                let line = format!("{before} {transaction}");
                if let Err(error) = self.promises.append(&line) {
                    tracing::error!(%transaction, %error, "cannot record the time of the promise");
                }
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

    fn announce(&self, transaction: TransactionId, request: RequestHash, record: &dyn Fn() -> Bytes) {
        self.inner.announce(transaction, request, record);
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.inner.leave()
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        self.inner.find(transaction)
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
