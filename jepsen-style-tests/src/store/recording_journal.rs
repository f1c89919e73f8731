//! Decorators that record evidence for stores with a database: the arrival times of decisions, and the
//! promises.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash};
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{
    BindingTable, Bytes, Durable, LockHolder, Preparation, ResourceError, ResourceManager, Settlement,
    TransactionId,
};

use super::reply_log::ReplyLog;

/// Records when the decision of a prepared branch arrives, for a resource manager that keeps no evidence
/// itself.
pub(super) struct DecisionTimes<M> {
    pub(super) manager: M,
    pub(super) replies: Arc<ReplyLog>,
}

#[warn(
    clippy::missing_trait_methods,
    reason = "a default method would bypass the wrapped implementation"
)]
impl<M: ResourceManager> ResourceManager for DecisionTimes<M> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.manager.prepare(transaction, operation).await
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.manager.extend(transaction, redo, operation).await
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.manager.vote(transaction, redo).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.replies.note_decision(transaction);
        let is_shared = redo.is_empty();
        let committed = self.manager.commit(transaction, redo).await?;
        if is_shared {
            self.replies.note_end(transaction, true);
        }
        Ok(committed)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        self.manager.sync().await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if redo.is_some() {
            self.replies.note_decision(transaction);
        }
        let is_shared = redo.as_ref().is_some_and(Bytes::is_empty);
        self.manager.abort(transaction, redo).await?;
        if is_shared {
            self.replies.note_end(transaction, false);
        }
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.manager.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.manager.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.manager.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.manager.settle(transaction, settlement).await
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.manager.lock_holders(transaction).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.manager.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let journal = self.manager.shared_journal()?;
        Some(Arc::new(RecordingJournal {
            journal,
            replies: Arc::clone(&self.replies),
            start: AtomicU32::new(0),
        }))
    }

    fn is_unsynced(&self, transaction: TransactionId) -> bool {
        self.manager.is_unsynced(transaction)
    }

    fn waits_for_locks(&self) -> bool {
        self.manager.waits_for_locks()
    }
}

/// Copies the promises of a shared journal to the reply log, because the journal deletes their rows before
/// the end of the run. If a process is killed before it has copied a promise, the next process that looks up
/// that transaction copies the promise.
struct RecordingJournal {
    journal: Arc<dyn SharedJournal>,
    replies: Arc<ReplyLog>,
    /// The number of the last generation recorded in the reply log.
    start: AtomicU32,
}

#[warn(
    clippy::missing_trait_methods,
    reason = "a default method would bypass the wrapped implementation"
)]
impl SharedJournal for RecordingJournal {
    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        Box::pin(async move {
            let promise = self.journal.promise(transaction, request, record.clone()).await?;
            if matches!(promise, Promise::Yes(_)) {
                self.replies.note_promise(transaction, &record);
            }
            Ok(promise)
        })
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(async move {
            let found = self.journal.find(transaction).await?;
            match &found {
                Lookup::Promised { record, .. } => self.replies.note_promise(transaction, record),
                Lookup::Committed { .. } => self.replies.note_end(transaction, true),
                Lookup::Nothing | Lookup::Held { .. } | Lookup::Unprepared { .. } | Lookup::Closed { .. } => {
                }
            }
            Ok(found)
        })
    }

    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            let state = self.journal.heartbeat(address).await?;
            let start = state.witness.generation.starts();
            if self.start.swap(start, Ordering::Relaxed) != start {
                self.replies.note_start(start);
            }
            Ok(state)
        })
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        self.journal.confirm(generation, identity)
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.journal.leave()
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        self.journal.lock(transaction)
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        self.journal.unlock(transaction)
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        self.journal.open_promises()
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        self.journal.settle(transaction, request)
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        self.journal.sync()
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        self.journal.close_below(below)
    }
}
