//! The journal of a participant with a data folder: the resource manager votes and applies decisions, and the
//! [`Store`] records that.

use std::sync::Arc;

use futures::future::BoxFuture;
use unanimo_core::participant::{WithheldVote, commit_witness};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{
    Branch, ClusterId, Operation, Output, Position, PrepareRequest, Reason, Record, Resolution,
    TransactionId, Vote,
};

use super::{BranchJournal, BranchRedo, Call, PendingDecision};
use crate::blocking::run_blocking;
use crate::error::Refusal;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{BindingGuard, EndedTransactions, ResourceCalls};
use crate::storage::Store;
use crate::{Bytes, DiskExecutor, Durable, Settlement, StopReason};

const EMPTY_YES: &str = "the resource manager has voted Yes, but its database has no promise: a resource manager that wraps a \
                         database adapter has to forward `vote`";

pub(crate) struct FolderJournal {
    pub(crate) store: Arc<Store>,
    pub(crate) cluster: ClusterId,
    /// The generation of this start, and the position with which it registers.
    pub(crate) start: Witness,
    pub(crate) calls: Arc<ResourceCalls>,
    /// None unless the resource manager has a database.
    pub(crate) binding: Option<Arc<BindingGuard>>,
    pub(crate) ended: Arc<EndedTransactions>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) disk_executor: DiskExecutor,
}

impl FolderJournal {
    async fn checked_vote(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        result: Option<Output>,
    ) -> Option<Resolution> {
        Some(
            match (self.calls.vote(transaction, redo, result).await?, &self.binding) {
                (Resolution::Yes { redo, .. }, Some(binding))
                    if binding.is_empty_yes(transaction).await? =>
                {
                    let reason = Reason::failed(EMPTY_YES);
                    Resolution::NoWithLocks { reason, redo }
                }
                (resolution, _) => resolution,
            },
        )
    }
}

impl BranchJournal for FolderJournal {
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Operation,
        _: PrepareRequest,
    ) -> Call<'_, Resolution> {
        Box::pin(async move {
            let prepared = match self.binding {
                Some(_) => self.calls.prepare_despite_outage(transaction, &operation).await,
                None => self.calls.prepare(transaction, &operation).await,
            };
            match prepared? {
                // Votes in the same call, which saves one step of the state machine.
                Resolution::Yes { redo, result } => self.checked_vote(transaction, redo, result).await,
                without_holds => Some(without_holds),
            }
        })
    }

    fn join(&self, transaction: TransactionId, operation: Operation) -> Call<'_, Resolution> {
        Box::pin(async move { self.calls.prepare(transaction, &operation).await })
    }

    fn extend(&self, transaction: TransactionId, redo: Bytes, operation: Operation) -> Call<'_, Resolution> {
        Box::pin(async move { self.calls.extend(transaction, &redo, &operation).await })
    }

    fn vote(&self, transaction: TransactionId, redo: Bytes, _: PrepareRequest) -> Call<'_, Resolution> {
        Box::pin(self.checked_vote(transaction, redo, None))
    }

    /// No other process can contradict a vote.
    fn check_vote(&self, _: &Branch, _: &Vote, _: Option<ClusterIdentity>) -> Result<(), WithheldVote> {
        Ok(())
    }

    fn commit(&self, transaction: TransactionId, redo: Bytes) -> Call<'_, Durable> {
        Box::pin(async move { self.calls.commit(transaction, &redo).await })
    }

    fn abort(&self, transaction: TransactionId, redo: BranchRedo) -> Call<'_, ()> {
        Box::pin(self.calls.abort(transaction, Some(redo.into_bytes())))
    }

    fn sync(&self) -> Call<'_, Option<Witness>> {
        Box::pin(async { self.calls.sync().await.map(|()| None) })
    }

    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
        decision: Option<PendingDecision>,
    ) -> Call<'_, Result<Option<Witness>, StopReason>> {
        Box::pin(async move {
            // Precedes the record, because the next start fails if the resource manager still lists a
            // committed transaction as prepared.
            self.calls.settle(transaction, settlement).await?;
            // Syncs even an Aborted record, which usually needs no sync (R4). Otherwise an operator would
            // have to settle the branch again after a crash.
            Some(match decision {
                Some(decision) => self.store.record_end(&decision.end).await.map(|()| None),
                None => Ok(None),
            })
        })
    }

    fn append(&self, transaction: TransactionId, record: &Record) -> Result<Witness, StopReason> {
        let position = Position(self.store.record(transaction, record)?.get());
        Ok(Witness {
            position,
            ..self.start
        })
    }

    fn append_tombstone(&self, record: &Record) -> Result<(), StopReason> {
        self.store.record_tombstone(record)
    }

    fn check_capacity(&self) -> Result<(), Refusal> {
        let what = "bytes are queued for the journal";
        let exceeded = self.store.queue_limit_exceeded();
        exceeded.map_or(Ok(()), |limit| Err(Refusal::Overloaded { what, limit }))
    }

    fn recorded(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.store.recorded())
    }

    fn take_recorded(&self) -> Vec<TransactionId> {
        self.store.take_recorded()
    }

    fn finished(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.store.finished())
    }

    fn unstored(&self) -> usize {
        self.store.awaiting_table()
    }

    fn store_finished(&self) -> BoxFuture<'_, Result<Vec<TransactionId>, StopReason>> {
        let store = Arc::clone(&self.store);
        Box::pin(run_blocking(self.disk_executor, move || store.flush_finished()))
    }

    fn finished_branch(&self, transaction: TransactionId) -> Result<Option<Branch>, StopReason> {
        self.store.branch(transaction)
    }

    /// The registrar confirms them once the cluster refuses any copy of the folder that lacks their records.
    fn note_committed(&self, transactions: &[TransactionId]) {
        self.ended.add(transactions);
    }

    fn start(&self) -> Witness {
        self.start
    }

    fn commit_witness(&self) -> Option<Witness> {
        let is_registered = self.lifecycle.is_registered();
        let durable = Position(self.store.durable().get());
        commit_witness(is_registered, self.start.generation, durable)
    }

    fn closed_below(&self) -> Option<TransactionId> {
        self.store.closed_below()
    }

    fn close_below(&self, below: TransactionId) -> Call<'_, Result<(), StopReason>> {
        let closing = self
            .store
            .close_below(&self.cluster, self.start.generation, below);
        Box::pin(async { Some(closing.await) })
    }

    /// Drops the closed branches from the table, and then releases their journal segments.
    fn forget_closed(&self) -> BoxFuture<'_, Result<(), StopReason>> {
        Box::pin(async {
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                let store = Arc::clone(&self.store);
                from = run_blocking(self.disk_executor, move || store.drop_closed(&key)).await?;
            }
            self.store.release_closed();
            Ok(())
        })
    }
}
