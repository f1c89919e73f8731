//! The journal of a participant whose processes share a database, through an adapter's
//! [`SharedJournal`](crate::shared_journal::SharedJournal).
//!
//! The database makes a promise durable together with its work, and a commit together with its mark. So the
//! records that a branch appends need no disk: they only update the hints of this process.

mod client;
mod outcomes;
mod promises;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use unanimo_core::participant::{Watermark, WithheldVote, check_shared_vote, shared_commit_witness};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Branch, Operation, PrepareRequest, Record, RequestHash, Resolution, TransactionId, Vote};

pub(crate) use self::client::SharedJournalClient;
use self::outcomes::RecentOutcomes;
pub(crate) use self::promises::{MAX_POLL_BACKOFF, POLL_INTERVAL};
use super::{BranchJournal, BranchRedo, Call, PendingDecision};
use crate::error::Refusal;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{CallSupervisor, EndedTransactions, ResourceCalls};
use crate::{Bytes, Durable, Settlement, StopReason};

/// Appended to the error for a missing promise, if the shared journal may have forgotten its commit (R7).
const MAY_BE_COMMITTED: &str = "another process may have committed it and deleted its mark: check the service's data before you apply \
                                it by hand";

pub(crate) struct DatabaseJournal {
    shared: Arc<SharedJournalClient>,
    calls: Arc<ResourceCalls>,
    supervisor: Arc<CallSupervisor>,
    ended: Arc<EndedTransactions>,
    lifecycle: Arc<Lifecycle>,
    outcomes: Mutex<RecentOutcomes>,
    recorded: Notify,
    finished: Notify,
    /// Whether a commit has returned [`Durable::AfterSync`]. Other resource managers lack `sync`.
    needs_sync: AtomicBool,
}

impl DatabaseJournal {
    pub(crate) fn new(
        shared: SharedJournalClient,
        calls: &Arc<ResourceCalls>,
        supervisor: &Arc<CallSupervisor>,
        ended: &Arc<EndedTransactions>,
        lifecycle: &Arc<Lifecycle>,
    ) -> Self {
        Self {
            shared: Arc::new(shared),
            calls: Arc::clone(calls),
            supervisor: Arc::clone(supervisor),
            ended: Arc::clone(ended),
            lifecycle: Arc::clone(lifecycle),
            outcomes: Mutex::default(),
            recorded: Notify::new(),
            finished: Notify::new(),
            needs_sync: AtomicBool::new(false),
        }
    }

    pub(crate) fn client(&self) -> &Arc<SharedJournalClient> {
        &self.shared
    }

    /// Makes earlier commits durable, provided that they began in the returned generation: see
    /// [`shared_commit_witness`]. None if the participant stops.
    pub(crate) async fn sync_commits(&self) -> Option<Witness> {
        self.supervisor
            .retry_until_done("sync", || Box::pin(self.shared.sync()))
            .await
    }

    /// Completes the error of a commit that found neither its promise nor its mark.
    async fn explain_loss(&self, transaction: TransactionId, error: String) -> String {
        let is_closed = || self.shared.is_closed(transaction);
        // The lookup updates the watermark: another process may have closed the transaction since the last
        // heartbeat.
        let is_known = is_closed() || self.try_find(transaction).await.flatten().is_some();
        match (is_closed(), is_known) {
            (true, _) => format!("{error}; the transaction is closed, so {MAY_BE_COMMITTED}"),
            (false, false) => format!("{error}; if the transaction is closed, {MAY_BE_COMMITTED}"),
            (false, true) => error,
        }
    }

    /// Writes the mark of a Commit that an operator has applied, and returns its witness. None if the
    /// participant stops.
    async fn record_settlement(
        &self,
        transaction: TransactionId,
        request_hash: RequestHash,
    ) -> Option<Witness> {
        let settle = || self.shared.journal.settle(transaction, request_hash);
        loop {
            let generation = self.shared.generation();
            self.supervisor.retry_for(transaction, "settle", settle).await?;
            // The acknowledgement needs a position that covers the operator's changes.
            if let Some(witness) = shared_commit_witness(generation, self.sync_commits().await?) {
                return Some(witness);
            }
            self.supervisor.wait(POLL_INTERVAL).await?;
        }
    }

    fn outcomes(&self) -> MutexGuard<'_, RecentOutcomes> {
        self.outcomes.lock()
    }
}

impl BranchJournal for DatabaseJournal {
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Operation,
        request: PrepareRequest,
    ) -> Call<'_, Resolution> {
        Box::pin(async move { self.prepare_and_promise(transaction, &operation, request).await })
    }

    fn join(&self, transaction: TransactionId, operation: Operation) -> Call<'_, Resolution> {
        Box::pin(async move { self.join_and_lock(transaction, &operation).await })
    }

    fn extend(&self, transaction: TransactionId, redo: Bytes, operation: Operation) -> Call<'_, Resolution> {
        Box::pin(async move { self.extend_joined(transaction, &redo, &operation).await })
    }

    fn vote(&self, transaction: TransactionId, redo: Bytes, request: PrepareRequest) -> Call<'_, Resolution> {
        Box::pin(self.promise(transaction, redo, None, request))
    }

    fn check_vote(
        &self,
        branch: &Branch,
        vote: &Vote,
        promised_to: Option<ClusterIdentity>,
    ) -> Result<(), WithheldVote> {
        let closed = Watermark::new(self.shared.closed());
        check_shared_vote(branch, vote, closed, promised_to, self.shared.identity())
    }

    fn commit(&self, transaction: TransactionId, redo: Bytes) -> Call<'_, Durable> {
        Box::pin(async move {
            let explain = |error| self.explain_loss(transaction, error);
            if self.calls.commit_explained(transaction, &redo, explain).await? == Durable::AfterSync {
                self.needs_sync.store(true, Ordering::Release);
            }
            // The acknowledgement carries a position of the shared journal, which only a later `sync`
            // returns.
            Some(Durable::AfterSync)
        })
    }

    fn abort(&self, transaction: TransactionId, redo: BranchRedo) -> Call<'_, ()> {
        // Adapters roll back a promise if and only if they get an empty redo. Work must never look like that,
        // whatever redo it has, because the promise under its id would be that of another process.
        let redo = match redo {
            BranchRedo::Promise(_) => Some(Bytes::new()),
            BranchRedo::Work(redo) => (!redo.is_empty()).then_some(redo),
        };
        Box::pin(self.calls.abort(transaction, redo))
    }

    fn sync(&self) -> Call<'_, Option<Witness>> {
        Box::pin(async {
            if self.needs_sync.load(Ordering::Acquire) {
                self.calls.sync().await?;
            }
            self.sync_commits().await.map(Some)
        })
    }

    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
        decision: Option<PendingDecision>,
    ) -> Call<'_, Result<Option<Witness>, StopReason>> {
        Box::pin(async move {
            // For the abort of unpromised work, the call could end another process's promise.
            let Some(PendingDecision {
                redo: BranchRedo::Promise(_),
                end,
                ..
            }) = decision
            else {
                return Some(Ok(None));
            };
            self.calls.settle(transaction, settlement).await?;
            Some(Ok(match end {
                Record::Committed { request_hash, .. } => {
                    Some(self.record_settlement(transaction, request_hash).await?)
                }
                _ => None,
            }))
        })
    }

    fn append(&self, transaction: TransactionId, record: &Record) -> Result<Witness, StopReason> {
        self.append_tombstone(record)?;
        self.outcomes().recorded.push(transaction);
        self.recorded.notify_one();
        Ok(self.start())
    }

    fn append_tombstone(&self, record: &Record) -> Result<(), StopReason> {
        self.outcomes().add(record);
        self.finished.notify_one();
        Ok(())
    }

    /// No record waits in this process.
    fn check_capacity(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn recorded(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.recorded.notified())
    }

    fn take_recorded(&self) -> Vec<TransactionId> {
        std::mem::take(&mut self.outcomes().recorded)
    }

    fn finished(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.finished.notified())
    }

    fn unstored(&self) -> usize {
        self.outcomes().unstored.len()
    }

    fn store_finished(&self) -> BoxFuture<'_, Result<Vec<TransactionId>, StopReason>> {
        Box::pin(async {
            // Lets the branches run between two batches, as a write to a table would.
            tokio::task::yield_now().await;
            Ok(std::mem::take(&mut self.outcomes().unstored))
        })
    }

    fn finished_branch(&self, transaction: TransactionId) -> Result<Option<Branch>, StopReason> {
        Ok(self.outcomes().branch(transaction))
    }

    /// The resource manager may forget these commits without waiting for a registration: their marks stay
    /// until they are closed.
    fn note_committed(&self, transactions: &[TransactionId]) {
        self.ended.add(transactions);
        self.ended.confirm(self.ended.end());
    }

    fn start(&self) -> Witness {
        self.shared.current_witness()
    }

    fn commit_witness(&self) -> Option<Witness> {
        self.lifecycle.is_registered().then(|| self.start())
    }

    fn closed_below(&self) -> Option<TransactionId> {
        let own = self.outcomes().closed;
        own.max(self.shared.closed())
    }

    fn close_below(&self, below: TransactionId) -> Call<'_, Result<(), StopReason>> {
        Box::pin(async move {
            let close = || self.shared.journal.close_below(below);
            self.supervisor.retry_until_done("close", close).await?;
            let mut outcomes = self.outcomes();
            outcomes.closed = outcomes.closed.max(Some(below));
            Some(Ok(()))
        })
    }

    fn forget_closed(&self) -> BoxFuture<'_, Result<(), StopReason>> {
        self.outcomes().forget_closed();
        Box::pin(ready(Ok(())))
    }
}
